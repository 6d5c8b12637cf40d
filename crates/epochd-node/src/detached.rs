//! Blocking work on a mount that may hang.

use tokio::sync::oneshot;

/// Runs `work` on a thread of its own. Not in tokio's blocking pool: the process waits for that when
/// it stops.
pub(crate) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> anyhow::Result<T> {
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(done.send(work())))?;
    Ok(result.await?)
}
