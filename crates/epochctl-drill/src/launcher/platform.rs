//! The code that differs between Linux and macOS. On macOS, recordings can be checked, but drills
//! do not run.

use anyhow::Result;
use rustix::process::Pid;

/// Limits the size of the files that another process writes.
#[cfg(target_os = "linux")]
pub(crate) fn limit_file_size(process: Pid, bytes: u64) -> Result<()> {
    use rustix::process::{Resource, Rlimit, prlimit};
    let limit = Rlimit {
        current: Some(bytes),
        maximum: Some(bytes),
    };
    prlimit(Some(process), Resource::Fsize, limit)?;
    Ok(())
}

#[cfg(target_os = "macos")]
pub(crate) fn limit_file_size(_process: Pid, _bytes: u64) -> Result<()> {
    anyhow::bail!("filling a node's disk works only on Linux")
}
