//! Cleans up when a signal ends a command that has no signal handling of its own.

use crate::exit::CliResult;
use crate::supervisor::signals::CaughtSignals;

/// Installs a handler: a terminating signal runs `cleanup` and ends the process, even while the
/// command's own task is blocked.
#[expect(clippy::exit, reason = "stands in for the signal's own action")]
pub(crate) fn before_termination(cleanup: impl FnOnce() + Send + 'static) -> CliResult {
    let mut signals = CaughtSignals::terminating()?;
    tokio::spawn(async move {
        let number = signals.next().await;
        cleanup();
        std::process::exit(128 + number)
    });
    Ok(())
}

/// Runs the future `work`, which must clean up when it is dropped. On a terminating signal, this drops
/// `work` and ends the process.
#[expect(clippy::exit, reason = "stands in for the signal's own action")]
pub(crate) async fn dropped_at_termination<T>(work: impl Future<Output = T>) -> CliResult<T> {
    let mut signals = CaughtSignals::terminating()?;
    let number = tokio::select! {
        result = work => return Ok(result),
        number = signals.next() => number,
    };
    std::process::exit(128 + number)
}
