//! Finds and signals the descendants of a process, whatever their process group or session.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, getpgid, getpid, kill_process, kill_process_group, test_kill_process_group,
};

/// A walk misses a process whose parent exits meanwhile, so it is repeated until it finds nothing
/// new. Processes that keep forking would make that endless.
const WALKS_MAX: usize = 8;

/// The command and all that it has started. The root must be a subreaper, so that no orphan leaves
/// its tree.
#[derive(Debug)]
pub(super) struct Descendants {
    root: Pid,
    /// The command's process group. The kernel signals it at once, even while its members fork.
    group: Pid,
    /// Children of the root that do not descend from the command.
    strangers: Vec<Pid>,
    /// The latest request to end, and the process groups that have got it.
    asked: Option<(Signal, Vec<Pid>)>,
}

impl Descendants {
    pub(super) fn new(root: Pid, group: Pid, strangers: Vec<Pid>) -> Self {
        Self {
            root,
            group,
            strangers,
            asked: None,
        }
    }

    /// Sends KILL, STOP or CONT to each descendant. Failures are ignored: the process has ended, or
    /// belongs to another user.
    pub(super) fn signal(&self, signal: Signal) {
        if signal != Signal::CONT {
            // After KILL or STOP, a process forks no more, so the list of its children is complete.
            let found = self.walk(|process| _ = kill_process(process, signal));
            return self.signal_group_of(&found, signal);
        }
        let found = self.walk(|_process| {});
        // A shell with job control that woke first would give up its stopped children.
        for &process in found
            .iter()
            .rev()
            .filter(|process| !self.is_in_group(**process))
        {
            _ = kill_process(process, signal);
        }
        self.signal_group_of(&found, signal);
    }

    /// Asks the command's process group to end, and [the orphans](Self::ask_orphans).
    ///
    /// Other groups are left to their parents. An init process or another `run` passes the signal on,
    /// and a second one would abort its child's cleanup.
    pub(super) fn ask_to_end(&mut self, signal: Signal) {
        self.signal_group(signal);
        self.asked = Some((signal, vec![self.group]));
        // These are woken next, and must not go on with their work.
        let stopped = self
            .walk(|_process| {})
            .into_iter()
            .filter(|it| is_stopped(*it));
        self.ask_groups_of(stopped.chain(children(self.root)).collect());
    }

    pub(super) fn asked_with(&self) -> Option<Signal> {
        self.asked.as_ref().map(|(signal, _)| *signal)
    }

    /// Passes the request to end on to each group in which a process has lost its parent since.
    pub(super) fn ask_orphans(&mut self) {
        if self.asked.is_some() {
            self.ask_groups_of(children(self.root));
        }
    }

    fn ask_groups_of(&mut self, processes: Vec<Pid>) {
        let Some((signal, mut asked)) = self.asked.take() else {
            return;
        };
        let groups = processes
            .into_iter()
            .filter_map(|it| getpgid(Some(it)).ok());
        let new: Vec<_> = groups.filter(|group| !asked.contains(group)).collect();
        if !new.is_empty() {
            // List them first: what a handler starts for its cleanup must not get the signal.
            for process in self.walk(|_process| {}) {
                if getpgid(Some(process)).is_ok_and(|group| new.contains(&group)) {
                    _ = kill_process(process, signal);
                }
            }
        }
        asked.extend(new);
        self.asked = Some((signal, asked));
    }

    /// Sends a signal to the command's process group only.
    pub(super) fn signal_group(&self, signal: Signal) {
        self.signal_group_of(&self.walk(|_process| {}), signal);
    }

    /// Once the group is empty, its id may be another group's.
    fn signal_group_of(&self, found: &[Pid], signal: Signal) {
        if !has_proc() || found.iter().any(|process| self.is_in_group(*process)) {
            _ = kill_process_group(self.group, signal);
        }
    }

    fn is_in_group(&self, process: Pid) -> bool {
        getpgid(Some(process)) == Ok(self.group)
    }

    /// Whether all have exited, and are reaped. Only the root, which reaps, gets a reliable answer.
    pub(super) fn are_gone(&self) -> bool {
        match has_proc() {
            true => self.walk(|_process| {}).is_empty(),
            false => test_kill_process_group(self.group) == Err(Errno::SRCH),
        }
    }

    /// Lists the descendants, parents first. Visits each before it looks for its children.
    fn walk(&self, mut visit: impl FnMut(Pid)) -> Vec<Pid> {
        let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
        for _walk in 0..WALKS_MAX {
            let (count, mut next) = (found.len(), children(self.root));
            next.retain(|child| !self.strangers.contains(child));
            while let Some(process) = next.pop() {
                if seen.insert(process.as_raw_pid()) {
                    visit(process);
                    found.push(process);
                }
                next.extend(children(process));
            }
            if found.len() == count {
                break;
            }
        }
        found
    }
}

/// Whether `/proc` is mounted, and for this PID namespace: another one's ids mean other processes.
fn has_proc() -> bool {
    fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&getpid().to_string()))
}

/// The children of a process, zombies included.
pub(super) fn children(parent: Pid) -> Vec<Pid> {
    if !has_proc() {
        Vec::new()
    } else if Path::new("/proc/thread-self/children").exists() {
        listed_children(parent)
    } else {
        scanned_children(parent)
    }
}

/// Fast enough to catch a process that keeps forking and exiting. Needs `CONFIG_PROC_CHILDREN`.
fn listed_children(parent: Pid) -> Vec<Pid> {
    let mut children = Vec::new();
    for thread in ids_in(&format!("/proc/{parent}/task")) {
        let list = fs::read_to_string(format!("/proc/{parent}/task/{thread}/children"));
        children.extend(list.unwrap_or_default().split(' ').filter_map(parse_id));
    }
    children
}

fn scanned_children(parent: Pid) -> Vec<Pid> {
    let is_child = |process: &Pid| stat(*process).is_some_and(|(_, of)| of == parent);
    ids_in("/proc").filter(is_child).collect()
}

fn ids_in(folder: &str) -> impl Iterator<Item = Pid> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries.filter_map(|entry| parse_id(entry.ok()?.file_name().to_str()?))
}

fn parse_id(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok()?)
}

/// Whether a signal has stopped a process. A tracer's stops do not count.
pub(super) fn is_stopped(process: Pid) -> bool {
    has_proc() && stat(process).is_some_and(|(state, _)| state == 'T')
}

/// A process's state letter and its parent.
fn stat(process: Pid) -> Option<(char, Pid)> {
    let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
    // The name before them may have any bytes, also spaces and parentheses.
    let stat = String::from_utf8_lossy(&stat);
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    Some((fields.next()?.parse().ok()?, parse_id(fields.next()?)?))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn children_are_found_with_and_without_the_kernels_list_and_strangers_are_left_out() {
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
        let set = |ids: &[Pid]| BTreeSet::from_iter(ids.iter().map(|id| id.as_raw_pid()));

        let root = Pid::from_child(&shell);
        assert_eq!(set(&children(root)), set(&started));
        assert_eq!(set(&scanned_children(root)), set(&started));
        assert!(!started.iter().any(|child| is_stopped(*child)));
        let descendants = Descendants::new(root, root, vec![started[0]]);
        assert_eq!(descendants.walk(|_process| {}), [started[1]]);
        shell.wait().unwrap();
        assert!(descendants.are_gone());
    }
}
