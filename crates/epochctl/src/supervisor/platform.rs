//! What differs between Linux and macOS.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
mod shell_probe;

use rustix::process::Pid;

#[cfg(target_os = "linux")]
pub(crate) use self::linux::*;
#[cfg(target_os = "macos")]
pub(crate) use self::macos::*;

/// A process that has not exited.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Process {
    pub(crate) id: Pid,
    /// The start time, in the system's own unit. It distinguishes the process from an earlier one
    /// with the same id.
    pub(crate) started: u64,
    pub(crate) parent: Option<Pid>,
    pub(crate) group: Pid,
    /// Whether the process's environment can be read, and has the entry that was searched for.
    pub(crate) is_marked: bool,
}
