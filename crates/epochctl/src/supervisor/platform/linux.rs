//! Linux: subreapers, and what `/proc` reports.

use std::ffi::OsStr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use rustix::process::{Pid, Signal, getpid, set_child_subreaper, set_parent_process_death_signal};

use super::Process;
use super::shell_probe::ignored_by_a_shell;

/// Signals that end a process by default here, but not on every system.
pub(crate) const OWN_FATAL_SIGNALS: &[Signal] = &[Signal::STKFLT, Signal::IO, Signal::POWER];

/// The real-time signals, which are fatal too. The C library reserves the first two or three.
pub(crate) const REAL_TIME_SIGNALS: Range<i32> = 32..65;

/// Lets tests run the code that macOS needs.
fn imitates_macos() -> bool {
    env::var_os("EPOCHD_IMITATE_MACOS").is_some_and(|value| value == "true")
}

/// Makes this process adopt any descendant that becomes an orphan. Returns whether the system
/// supports that.
pub(crate) fn adopt_orphans() -> io::Result<bool> {
    if imitates_macos() {
        return Ok(false);
    }
    set_child_subreaper(Some(getpid()))?;
    Ok(true)
}

/// Makes sure that this process does not stay stopped after its parent has died.
pub(crate) fn continue_at_parents_death() {
    // This fails only for an unknown signal.
    _ = set_parent_process_death_signal(Some(Signal::CONT));
}

/// This program's file. The path works even after an upgrade has replaced the file.
pub(crate) fn own_program() -> Option<PathBuf> {
    Some(PathBuf::from("/proc/self/exe")).filter(|path| path.exists())
}

/// Sets the name by which `pkill` and `top` know this process.
pub(crate) fn set_process_name(name: &str) {
    drop(fs::write("/proc/self/comm", name));
}

/// Returns those of `signals` that this process ignores.
pub(crate) fn ignored_signals(signals: &[i32]) -> Vec<i32> {
    match fs::read_to_string("/proc/self/status") {
        Ok(status) if !imitates_macos() => ignored_in(&status, signals),
        Ok(_) | Err(_) => ignored_by_a_shell(signals, REAL_TIME_SIGNALS),
    }
}

/// Whether another process is known to ignore a signal.
pub(crate) fn ignores(process: Pid, signal: Signal) -> bool {
    let status = fs::read(format!("/proc/{process}/status")).unwrap_or_default();
    !ignored_in(&String::from_utf8_lossy(&status), &[signal.as_raw()]).is_empty()
}

fn ignored_in(status: &str, signals: &[i32]) -> Vec<i32> {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    let is_ignored = |signal: &i32| mask.is_some_and(|mask| mask & (1 << (signal - 1)) != 0);
    signals.iter().copied().filter(is_ignored).collect()
}

/// Lists all processes. A process counts as marked if its environment has the entry `mark`, which
/// is given as `NAME=value`.
pub(crate) fn processes(mark: &OsStr) -> Vec<Process> {
    let read = |id| {
        let stat = stat(id).filter(|stat| stat.state != 'Z')?;
        let environment = fs::read(format!("/proc/{id}/environ")).unwrap_or_default();
        let mut entries = environment.split(|byte| *byte == 0);
        Some(Process {
            id,
            started: stat.started,
            parent: Some(stat.parent),
            group: stat.group?,
            is_marked: entries.any(|entry| entry == mark.as_encoded_bytes()),
        })
    };
    ids_in("/proc").filter_map(read).collect()
}

/// Whether `/proc` is mounted and belongs to this PID namespace. In another namespace's `/proc`,
/// the same ids would refer to other processes.
pub(crate) fn lists_processes() -> bool {
    fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&getpid().to_string()))
}

/// The children of a process, zombies included.
pub(crate) fn children(parent: Pid) -> Vec<Pid> {
    if !lists_processes() {
        Vec::new()
    } else if Path::new("/proc/thread-self/children").exists() {
        listed_children(parent)
    } else {
        scanned_children(parent)
    }
}

/// Reads the children from `/proc`'s own lists, which needs `CONFIG_PROC_CHILDREN`. That is fast
/// enough to catch a process that keeps forking and exiting.
fn listed_children(parent: Pid) -> Vec<Pid> {
    let mut children = Vec::new();
    for thread in ids_in(&format!("/proc/{parent}/task")) {
        let list = fs::read_to_string(format!("/proc/{parent}/task/{thread}/children"));
        children.extend(list.unwrap_or_default().split(' ').filter_map(parse_id));
    }
    children
}

fn scanned_children(parent: Pid) -> Vec<Pid> {
    let is_child = |process: &Pid| stat(*process).is_some_and(|stat| stat.parent == parent);
    ids_in("/proc").filter(is_child).collect()
}

fn ids_in(folder: &str) -> impl Iterator<Item = Pid> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries.filter_map(|entry| parse_id(entry.ok()?.file_name().to_str()?))
}

fn parse_id(text: &str) -> Option<Pid> {
    // A process that is being reaped shows the group -1.
    Pid::from_raw(text.parse().ok().filter(|id| *id > 0)?)
}

/// Whether a signal has stopped a process. A tracer's stops do not count.
pub(crate) fn is_stopped(process: Pid) -> bool {
    lists_processes() && stat(process).is_some_and(|stat| stat.state == 'T')
}

/// Fields of `/proc/…/stat`.
struct Stat {
    state: char,
    parent: Pid,
    /// The process group, or `None` for a kernel thread.
    group: Option<Pid>,
    started: u64,
}

fn stat(process: Pid) -> Option<Stat> {
    let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
    // The process name, which precedes these fields, may have any bytes, even spaces and
    // parentheses.
    let stat = String::from_utf8_lossy(&stat);
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    Some(Stat {
        state: fields.next()?.parse().ok()?,
        parent: parse_id(fields.next()?)?,
        group: parse_id(fields.next()?),
        started: fields.nth(16)?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::{BufRead as _, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn children_are_found_with_and_without_the_kernels_list() {
        // Each child lives until its input is closed. The first has a name that is hard to parse.
        let script = r#"exec 3<&0
            sh -c 'printf "a) T 1 \377" > /proc/self/comm; echo $$; read line' <&3 &
            setsid sh -c 'echo $$; read line' <&3 &
            wait"#;
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        let shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        let lines = BufReader::new(shell.stdout.take().unwrap()).lines();
        let started = lines.take(2).map(|line| parse_id(&line.unwrap()).unwrap());
        let started: Vec<_> = started.collect();
        let set = |ids: &[Pid]| {
            ids.iter()
                .map(|id| id.as_raw_pid())
                .collect::<BTreeSet<_>>()
        };

        let root = Pid::from_child(&shell);
        assert_eq!(set(&children(root)), set(&started));
        assert_eq!(set(&scanned_children(root)), set(&started));
        assert!(!started.iter().any(|child| is_stopped(*child)));
        shell.wait().unwrap();
    }

    #[test]
    fn ignored_signals_are_read_from_the_status() {
        let status = "SigBlk:\t0000000000004000\nSigIgn:\t0000000000000003\nSigCgt:\t0\n";
        assert_eq!(ignored_in(status, &[1, 2, 3, 15, 64]), [1, 2]);
        assert!(ignored_in("", &[1]).is_empty());
    }
}
