//! What differs between Linux and macOS.

/// Lowers the calling thread's priority, so that the scheduler prefers every other thread. Unlike
/// sleeping, this does not slow the thread down on an idle machine.
pub(crate) fn lower_priority() {
    const NICENESS: i32 = 10;
    // On macOS, this call would lower the priority of the whole process.
    if cfg!(target_os = "linux")
        && let Err(error) = rustix::process::setpriority_process(None, NICENESS)
    {
        tracing::debug!(%error, "the background thread keeps its priority");
    }
}
