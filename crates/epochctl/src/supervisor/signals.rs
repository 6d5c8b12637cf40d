//! Catching signals.

use std::task::Poll;
use std::time::Duration;

use nix::sys::signal::{SigSet, raise};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use crate::supervisor::platform::{OWN_FATAL_SIGNALS, REAL_TIME_SIGNALS, ignored_signals};

/// The signals that ask a process to exit.
const EXIT_REQUESTS: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];

/// The other signals that end a process by default. The list leaves out USR1, USR2, and the signals
/// that report a fault in the program, such as SEGV. It also leaves out PIPE, which Rust ignores.
const OTHER_FATAL: [Signal; 6] = [
    Signal::ABORT,
    Signal::ALARM,
    Signal::XCPU,
    Signal::XFSZ,
    Signal::VTALARM,
    Signal::PROF,
];

/// Unblocks all signals. The mask is inherited from the parent, and with SIGCHLD blocked `run` would
/// wait for its command forever. Call this before starting any thread: threads inherit the mask too.
pub(crate) fn unblock() {
    // This fails only for an invalid `how`.
    let _never_fails = SigSet::empty().thread_set_mask();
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
        let named = EXIT_REQUESTS.into_iter().chain(OTHER_FATAL);
        let named = named.chain(OWN_FATAL_SIGNALS.iter().copied());
        Self::catch_numbers(named.map(Signal::as_raw).chain(REAL_TIME_SIGNALS))
    }

    /// Catches USR1 and USR2, which `run` forwards.
    pub(crate) fn user_defined() -> Result<Self, CatchError> {
        Self::catch(&[Signal::USR1, Signal::USR2])
    }

    /// Catches USR1, USR2 and TSTP. An uncaught TSTP would stop `run` and leave its command
    /// unsupervised.
    pub(crate) fn user_defined_and_stop() -> Result<Self, CatchError> {
        Self::catch(&[Signal::USR1, Signal::USR2, Signal::TSTP])
    }

    fn catch(signals: &[Signal]) -> Result<Self, CatchError> {
        Self::catch_numbers(signals.iter().map(|signal| signal.as_raw()))
    }

    fn catch_numbers(numbers: impl Iterator<Item = i32>) -> Result<Self, CatchError> {
        let numbers: Vec<_> = numbers.collect();
        let ignored = ignored_signals(&numbers);
        let mut caught = Vec::new();
        for number in numbers
            .into_iter()
            .filter(|number| !ignored.contains(number))
        {
            match unix::signal(SignalKind::from_raw(number)) {
                Ok(stream) => caught.push((number, stream)),
                Err(_reserved) if REAL_TIME_SIGNALS.contains(&number) => {}
                Err(error) => return Err(CatchError(error)),
            }
        }
        Ok(Self(caught))
    }

    /// Waits for the next signal. Signals that are caught only because they would kill this
    /// process, such as ABRT, are reported as TERM, because they were not meant for the command.
    pub(crate) async fn next(&mut self) -> Signal {
        let named = Signal::from_named_raw(self.next_number().await);
        let meant = named
            .filter(|signal| !OTHER_FATAL.contains(signal) && !OWN_FATAL_SIGNALS.contains(signal));
        meant.unwrap_or(Signal::TERM)
    }

    /// The number of the next signal, as it arrived.
    pub(crate) async fn next_number(&mut self) -> i32 {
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

/// Stops this process as an uncaught TSTP does, and returns when it is continued.
///
/// The function raises TTOU, which has the same effect and is not caught. Unlike STOP, TTOU does
/// not stop a process in an orphaned process group, where no shell could continue it. In that case
/// the function returns at once.
pub(crate) fn stop_this_process() {
    // This fails only for an unknown signal.
    let _never_fails = raise(nix::sys::signal::Signal::SIGTTOU);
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
        rustix::process::kill_process(rustix::process::getpid(), Signal::USR1).unwrap();
        let never = std::future::pending::<()>();
        assert_eq!(signals.clean_up(Duration::MAX, never).await, None);
    }
}
