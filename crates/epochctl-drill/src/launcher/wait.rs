//! Waiting for a condition, never for a time.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use tokio::task::JoinSet;

/// How often a condition is polled.
const INTERVAL: Duration = Duration::from_millis(20);

/// The longest wait. It is far longer than any operation needs, so reaching it means that something
/// hangs.
pub const BOUND: Duration = Duration::from_secs(60);

/// Polls `probe` until it succeeds. After [`BOUND`], fails with the probe's last error.
pub async fn until<T>(what: &str, mut probe: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut last = anyhow!("the probe never returned");
    let polling = async {
        loop {
            match probe().await {
                Ok(value) => return value,
                Err(error) => last = error,
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    let polled = bounded(what, polling).await;
    polled.map_err(|timeout| last.context(timeout))
}

/// Polls a condition, written as for [`anyhow::ensure!`], until it holds. An error inside the
/// condition counts as false. After [`BOUND`], the calling function returns an error.
#[macro_export]
macro_rules! eventually {
    ($($condition:tt)+) => {
        $crate::launcher::wait::until(stringify!($($condition)+), async || {
            anyhow::ensure!($($condition)+);
            Ok(())
        })
        .await?
    };
}

/// Awaits `future` for at most [`BOUND`].
pub async fn bounded<T>(what: &str, future: impl Future<Output = T>) -> Result<T> {
    let output = tokio::time::timeout(BOUND, future).await;
    output.with_context(|| format!("gave up waiting until {what}"))
}

/// Returns the results of all tasks, in the order in which the tasks end. If a task fails, returns
/// the first error.
pub async fn all<T: 'static>(mut tasks: JoinSet<Result<T>>) -> Result<Vec<T>> {
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.push(result??);
    }
    Ok(results)
}
