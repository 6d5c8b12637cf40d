//! One row of the system's list of processes.

use rustix::process::Pid;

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
