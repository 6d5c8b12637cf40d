//! Catching signals.

use std::ops::RangeInclusive;
use std::task::Poll;
use std::time::Duration;

use nix::sys::signal::{SigSet, raise};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use crate::exit::{CliError, CliResult};

/// The signals that ask a process to exit.
const EXIT_REQUESTS: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];

/// The other signals that end a process by default, apart from USR1 and USR2, and from those that
/// report a fault in the program, such as SEGV. Rust ignores PIPE.
const OTHER_FATAL: [Signal; 9] = [
    Signal::ABORT,
    Signal::ALARM,
    Signal::STKFLT,
    Signal::XCPU,
    Signal::XFSZ,
    Signal::VTALARM,
    Signal::PROF,
    Signal::IO,
    Signal::POWER,
];

/// The real-time signals, which are fatal too. The C library reserves the first two or three.
const REAL_TIME: RangeInclusive<i32> = 32..=64;

/// Unblocks all signals. The mask is inherited from the parent, and with SIGCHLD blocked `run` would
/// wait for its command forever. Call this before starting any thread: threads inherit the mask too.
pub(crate) fn unblock() {
    // This fails only for an invalid `how`.
    let _never_fails = SigSet::empty().thread_set_mask();
}

/// A set of caught signals. A signal that was ignored at start, as under `nohup` or in a shell's
/// background job, stays ignored, here and in the commands that this process starts.
#[derive(Debug)]
pub(crate) struct CaughtSignals(Vec<(i32, unix::Signal)>);

impl CaughtSignals {
    /// The signals that would end this process. `run` ends its command first. A wait and a watch
    /// clean up first.
    pub(crate) fn terminating() -> CliResult<Self> {
        let named = EXIT_REQUESTS.into_iter().chain(OTHER_FATAL);
        Self::catch_numbers(named.map(Signal::as_raw).chain(REAL_TIME))
    }

    /// USR1 and USR2, which `run` forwards.
    pub(crate) fn user_defined() -> CliResult<Self> {
        Self::catch(&[Signal::USR1, Signal::USR2])
    }

    /// Also TSTP, which would otherwise stop `run` and leave its command unsupervised.
    pub(crate) fn user_defined_and_stop() -> CliResult<Self> {
        Self::catch(&[Signal::USR1, Signal::USR2, Signal::TSTP])
    }

    fn catch(signals: &[Signal]) -> CliResult<Self> {
        Self::catch_numbers(signals.iter().map(|signal| signal.as_raw()))
    }

    fn catch_numbers(numbers: impl Iterator<Item = i32>) -> CliResult<Self> {
        // Without /proc, assume that no signal is ignored.
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored = ignored(&status);
        let mut caught = Vec::new();
        for number in numbers.filter(|number| ignored & bit(*number) == 0) {
            match unix::signal(SignalKind::from_raw(number)) {
                Ok(stream) => caught.push((number, stream)),
                Err(_reserved) if REAL_TIME.contains(&number) => {}
                Err(error) => {
                    let message = format!("cannot catch signals: {error}");
                    return Err(CliError::local(message, "try again"));
                }
            }
        }
        Ok(Self(caught))
    }

    /// The next signal. One that is merely fatal counts as TERM: it was not meant for a command.
    pub(crate) async fn next(&mut self) -> Signal {
        let named = Signal::from_named_raw(self.next_number().await);
        let meant = named.filter(|signal| !OTHER_FATAL.contains(signal));
        meant.unwrap_or(Signal::TERM)
    }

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
/// It raises TTOU, which has the same effect and is not caught. Unlike STOP, it does not stop a
/// process in an orphaned group, which no shell could continue; then this returns at once.
pub(crate) fn stop_this_process() {
    // This fails only for an unknown signal.
    let _never_fails = raise(nix::sys::signal::Signal::SIGTTOU);
}

/// The bit mask of ignored signals in `/proc/…/status`.
fn ignored(status: &str) -> u64 {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or(0)
}

fn bit(number: i32) -> u64 {
    1 << (number - 1)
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

    #[test]
    fn ignored_signals_are_read_from_the_status() {
        let mask = ignored("SigBlk:\t0000000000004000\nSigIgn:\t0000000000000003\nSigCgt:\t0\n");
        let is_ignored = |signal: Signal| mask & bit(signal.as_raw()) != 0;
        assert!(is_ignored(Signal::HUP) && is_ignored(Signal::INT));
        assert!(!is_ignored(Signal::QUIT) && !is_ignored(Signal::TERM));
        assert_eq!(ignored(""), 0);
    }
}
