//! macOS, which has neither subreapers nor `/proc`. `linux.rs` documents these items.

use std::ffi::OsStr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::{env, io};

use rustix::process::{Pid, Signal, getpid};
use sysinfo::{ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System, UpdateKind};

use super::Process;
use super::shell_probe::ignored_by_a_shell;

/// Unlike on Linux, IO is not fatal here: it is discarded by default.
pub(crate) const OWN_FATAL_SIGNALS: &[Signal] = &[Signal::EMT];

pub(crate) const REAL_TIME_SIGNALS: Range<i32> = 0..0;

/// Always false: orphans go to launchd, and kqueue has not followed forks since Mac OS X 10.5.
pub(crate) fn adopt_orphans() -> io::Result<bool> {
    Ok(false)
}

/// Does nothing: the system has no such setting.
pub(crate) fn continue_at_parents_death() {}

pub(crate) fn own_program() -> Option<PathBuf> {
    env::current_exe().ok()
}

/// Does nothing: the kernel names a process after its file, and `ps` shows `argv[0]`.
pub(crate) fn set_process_name(_name: &str) {}

pub(crate) fn ignored_signals(signals: &[i32]) -> Vec<i32> {
    ignored_by_a_shell(signals, REAL_TIME_SIGNALS)
}

pub(crate) fn ignores(_process: Pid, _signal: Signal) -> bool {
    false
}

/// Lists all processes. The kernel hides the environment of restricted programs, and the parent and
/// start time of other users' processes.
pub(crate) fn processes(mark: &OsStr) -> Vec<Process> {
    let id_of = |id: sysinfo::Pid| Pid::from_raw(id.as_u32().try_into().ok()?);
    let convert = |process: &sysinfo::Process| {
        let id = id_of(process.pid())?;
        // `getpgid` fails for a zombie. Use nix's, because rustix's assumes that no group has the
        // id 0.
        let group = nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(id.as_raw_pid())));
        Some(Process {
            id,
            started: process.start_time(),
            parent: process.parent().and_then(id_of),
            group: Pid::from_raw(group.ok()?.as_raw())?,
            is_marked: process.environ().iter().any(|entry| entry == mark),
        })
    };
    let system = read(ProcessesToUpdate::All, UpdateKind::Always);
    let all = system.iter().flat_map(|system| system.processes().values());
    all.filter_map(convert).collect()
}

/// Whether this process can list processes. A sandbox may forbid that.
pub(crate) fn lists_processes() -> bool {
    static LISTS: LazyLock<bool> = LazyLock::new(|| status(getpid()).is_some());
    *LISTS
}

pub(crate) fn children(parent: Pid) -> Vec<Pid> {
    let all = processes(OsStr::new("")).into_iter();
    all.filter(|process| process.parent == Some(parent))
        .map(|process| process.id)
        .collect()
}

pub(crate) fn is_stopped(process: Pid) -> bool {
    status(process) == Some(ProcessStatus::Stop)
}

fn status(process: Pid) -> Option<ProcessStatus> {
    let id = sysinfo::Pid::from_u32(process.as_raw_pid().try_into().ok()?);
    let system = read(ProcessesToUpdate::Some(&[id]), UpdateKind::Never)?;
    Some(system.process(id)?.status())
}

/// Reads processes into a new table each time, because sysinfo does not read the state of a known
/// process again.
fn read(which: ProcessesToUpdate<'_>, environment: UpdateKind) -> Option<System> {
    let mut system = System::new().ok()?;
    let fields = ProcessRefreshKind::nothing().with_environ(environment);
    system.refresh_processes_specifics(which, true, fields);
    Some(system)
}
