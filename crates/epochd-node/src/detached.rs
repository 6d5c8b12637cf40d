//! This file runs blocking work on a mounted file system that may hang.

use tokio::sync::oneshot;

/// Runs `work` on its own thread. It avoids tokio's blocking pool, because the process waits for
/// that pool when it stops.
pub(crate) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> anyhow::Result<T> {
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(done.send(work())))?;
    Ok(result.await?)
}
