//! What differs between Linux and macOS.

#[cfg(target_os = "linux")]
mod vm_generation;

use std::io;

use rustix::process::{Resource, getrlimit, setrlimit};

#[cfg(target_os = "linux")]
pub(crate) use self::vm_generation::run as watch_vm_generation;

/// Does nothing and never returns, because macOS does not report the rollback of a virtual machine.
#[cfg(target_os = "macos")]
pub(crate) async fn watch_vm_generation(_consensus: epochd_consensus::Consensus) {
    std::future::pending().await
}

/// Raises the limit on open files as far as the system allows.
///
/// # Errors
/// Fails if the system refuses.
pub fn raise_open_files_limit() -> io::Result<()> {
    /// The limit to request on macOS, as its setrlimit(2) advises. macOS has a hard limit, but does
    /// not report it.
    const OPEN_MAX: u64 = 10_240;
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = match cfg!(target_os = "macos") {
        true => Some(limit.maximum.unwrap_or(OPEN_MAX).min(OPEN_MAX)),
        false => limit.maximum,
    };
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Asks the kernel to kill this process when the thread that started it ends.
#[cfg(target_os = "linux")]
pub(crate) fn die_with_parent() -> io::Result<()> {
    use rustix::process::{Signal, set_parent_process_death_signal};
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

#[cfg(target_os = "macos")]
pub(crate) fn die_with_parent() -> io::Result<()> {
    Err(io::Error::other(
        "EPOCHD_DIE_WITH_PARENT works only on Linux: unset it",
    ))
}
