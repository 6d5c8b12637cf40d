//! Catching signals, or blocking them and waiting for them.

use std::task::Poll;
use std::time::Duration;

use nix::sys::signal::{self as masks, SigSet};
use rustix::process::{Signal, getpid, kill_process};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use crate::supervisor::platform::{OWN_FATAL_SIGNALS, REAL_TIME_SIGNALS, ignored_signals};

/// The signals that ask a process to exit.
pub(super) const EXIT_REQUESTS: [Signal; 4] =
    [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];

/// The other signals that end a process by default. The list leaves out USR1, USR2, [`ECHO`] and
/// [`FAULTS`]. It also leaves out PIPE, which Rust ignores.
const OTHER_FATAL: [Signal; 5] = [
    Signal::ABORT,
    Signal::ALARM,
    Signal::XCPU,
    Signal::XFSZ,
    Signal::PROF,
];

/// The signals that report a fault in the program.
const FAULTS: [Signal; 6] = [
    Signal::SEGV,
    Signal::BUS,
    Signal::ILL,
    Signal::FPE,
    Signal::TRAP,
    Signal::SYS,
];

/// The signals with which a terminal stops a job.
pub(super) const JOB_STOPS: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];

/// The signal that a process sends itself, to learn that it has seen all earlier ones. Of several
/// pending signals, the lowest comes first, and this one has a high number and no other use.
pub(super) const ECHO: Signal = Signal::VTALARM;

fn fatal() -> impl Iterator<Item = Signal> {
    let named = EXIT_REQUESTS.into_iter().chain(OTHER_FATAL);
    named.chain(OWN_FATAL_SIGNALS.iter().copied())
}

/// The signals that `run` passes on to its command.
pub(super) fn passed_on() -> impl Iterator<Item = Signal> {
    fatal().chain([Signal::USR1, Signal::USR2, Signal::WINCH])
}

/// The numbers of the signals that a watchdog must catch. Call this while none is blocked.
pub(super) fn of_a_watchdog() -> Vec<i32> {
    let named = passed_on().chain([ECHO]).map(Signal::as_raw);
    not_ignored(named.chain(REAL_TIME_SIGNALS))
}

fn not_ignored(numbers: impl Iterator<Item = i32>) -> Vec<i32> {
    let mut numbers: Vec<_> = numbers.collect();
    let ignored = ignored_signals(&numbers);
    numbers.retain(|number| !ignored.contains(number));
    numbers
}

/// Leaves out the real-time signals, which have no name.
fn set_of(numbers: impl IntoIterator<Item = i32>) -> SigSet {
    let named = numbers.into_iter().map(masks::Signal::try_from);
    named.flatten().collect()
}

// The calls that change the mask fail only for an invalid `how`.

/// Unblocks all signals. The mask is inherited from the parent, and with SIGCHLD blocked `run` would
/// wait for its command forever. Call this before starting any thread: threads inherit the mask too.
pub(crate) fn unblock() {
    _ = SigSet::empty().thread_set_mask();
}

/// Blocks all signals but those that stop a job or report a fault.
pub(super) fn block() {
    let mut blocked = SigSet::all();
    for signal in &set_of(JOB_STOPS.into_iter().chain(FAULTS).map(Signal::as_raw)) {
        blocked.remove(signal);
    }
    _ = blocked.thread_set_mask();
}

/// Yields the number of each of these signals and of [`ECHO`], when it arrives. All threads must have
/// blocked them.
pub(super) fn blocked(numbers: impl IntoIterator<Item = i32>) -> impl Iterator<Item = i32> {
    let set = set_of(numbers.into_iter().chain([ECHO.as_raw()]));
    std::iter::from_fn(move || set.wait().ok().map(|signal| signal as i32))
}

/// Sends [`ECHO`] to this process.
pub(super) fn echo() {
    _ = kill_process(getpid(), ECHO);
}

/// Ends this process with a signal that it has blocked. That has no effect on a container's first
/// process.
pub(super) fn die_of(number: i32) {
    _ = set_of([number]).thread_unblock();
    _ = masks::Signal::try_from(number).and_then(masks::raise);
}

/// The system has refused a signal handler.
#[derive(Debug, thiserror::Error)]
#[error("cannot catch signals: {0}")]
pub(crate) struct CatchError(#[source] std::io::Error);

/// A set of caught signals. A signal that was ignored at start, as under `nohup` or in a shell's
/// background job, stays ignored, here and in the commands that this process starts.
#[derive(Debug)]
pub(crate) struct CaughtSignals(Vec<(i32, unix::Signal)>);

impl CaughtSignals {
    /// Catches the signals that would end this process.
    pub(crate) fn terminating() -> Result<Self, CatchError> {
        let named = fatal().chain([ECHO]).map(Signal::as_raw);
        Self::exactly(&not_ignored(named.chain(REAL_TIME_SIGNALS)))
    }

    pub(super) fn catch(signals: &[Signal]) -> Result<Self, CatchError> {
        Self::exactly(&not_ignored(signals.iter().map(|signal| signal.as_raw())))
    }

    /// Catches these signals, even if they were ignored.
    pub(super) fn exactly(numbers: &[i32]) -> Result<Self, CatchError> {
        let mut caught = Vec::new();
        for &number in numbers {
            match unix::signal(SignalKind::from_raw(number)) {
                Ok(stream) => caught.push((number, stream)),
                Err(_reserved) if REAL_TIME_SIGNALS.contains(&number) => {}
                Err(error) => return Err(CatchError(error)),
            }
        }
        Ok(Self(caught))
    }

    /// Waits for the next signal, and returns its number.
    pub(crate) async fn next(&mut self) -> i32 {
        std::future::poll_fn(|context| {
            for (number, stream) in &mut self.0 {
                if stream.poll_recv(context) == Poll::Ready(Some(())) {
                    return Poll::Ready(*number);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Runs the cleanup after a signal. Returns `None` if it takes longer than `limit` or another
    /// signal arrives. The process should then exit at once.
    pub(crate) async fn clean_up<T>(
        &mut self,
        limit: Duration,
        cleanup: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            done = timeout(limit, cleanup) => done.ok(),
            _signal = self.next() => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cleanup_is_bounded() {
        let limit = Duration::from_secs(2);
        let mut signals = CaughtSignals::catch(&[]).unwrap();
        assert_eq!(signals.clean_up(limit, async { 7 }).await, Some(7));
        let never = std::future::pending::<()>();
        assert_eq!(
            timeout(limit * 2, signals.clean_up(limit, never)).await,
            Ok(None)
        );
    }

    #[tokio::test]
    async fn another_signal_ends_the_cleanup() {
        let mut signals = CaughtSignals::catch(&[Signal::USR1]).unwrap();
        kill_process(getpid(), Signal::USR1).unwrap();
        let never = std::future::pending::<()>();
        assert_eq!(signals.clean_up(Duration::MAX, never).await, None);
    }
}
