//! One row of the system's list of processes.

use rustix::process::Pid;

/// A process that has not exited.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Process {
    pub(crate) id: Pid,
    /// Tells it from an earlier process with the same id. The unit is the system's.
    pub(crate) started: u64,
    pub(crate) parent: Option<Pid>,
    pub(crate) group: Pid,
    /// Whether its environment can be read, and has the entry that was looked for.
    pub(crate) is_marked: bool,
}
