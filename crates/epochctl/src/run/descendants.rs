//! Finds and signals the descendants of a process, whatever their process group or session.

use std::collections::BTreeSet;
use std::ffi::OsStr;

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, getpgid, kill_process, kill_process_group, test_kill_process_group,
};

use super::lineage::Lineage;
use crate::platform::{self, is_stopped, lists_processes};

/// A walk misses a process whose parent exits meanwhile, so it is repeated until it finds nothing
/// new. Processes that keep forking would make that endless.
const WALKS_MAX: usize = 8;

/// The command and all that it has started.
#[derive(Debug)]
pub(super) struct Descendants {
    root: Pid,
    /// The command's process group. The kernel signals it at once, even while its members fork.
    group: Pid,
    /// Children of the root that do not descend from the command.
    strangers: Vec<Pid>,
    /// The latest request to end, and the process groups that have got it.
    asked: Option<(Signal, Vec<Pid>)>,
    /// Only if the root is no subreaper.
    lineage: Option<Lineage>,
}

impl Descendants {
    /// Under a root that is a subreaper, so that no orphan leaves its tree.
    pub(super) fn new(root: Pid, group: Pid, strangers: Vec<Pid>) -> Self {
        Self {
            root,
            group,
            strangers,
            asked: None,
            lineage: None,
        }
    }

    /// Under a watchdog that is no subreaper.
    pub(super) fn tracked(watchdog: Pid, group: Pid, lease_file: &OsStr) -> Self {
        Self {
            lineage: Some(Lineage::new(watchdog, group, lease_file)),
            ..Self::new(watchdog, group, Vec::new())
        }
    }

    /// Whether descendants may be left when the root has no child.
    pub(super) fn are_tracked(&self) -> bool {
        self.lineage.is_some()
    }

    /// Sends KILL, STOP or CONT to each descendant. Failures are ignored: the process has ended, or
    /// belongs to another user.
    pub(super) fn signal(&mut self, signal: Signal) {
        if signal != Signal::CONT {
            // A scan takes time, and the lease may just have ended.
            if self
                .lineage
                .as_ref()
                .is_some_and(|it| it.has_group(self.group))
            {
                _ = kill_process_group(self.group, signal);
            }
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

    /// Asks the command's process group to end, and [the orphans](Self::poll).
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
        self.ask_groups_of(stopped.chain(self.children(self.root)).collect());
    }

    pub(super) fn asked_with(&self) -> Option<Signal> {
        self.asked.as_ref().map(|(signal, _)| *signal)
    }

    /// Looks for new descendants, and passes the request to end on to each group in which a process
    /// has lost its parent since. Call this regularly.
    pub(super) fn poll(&mut self) {
        if self.asked.is_some() {
            self.scan();
            self.ask_groups_of(self.children(self.root));
        } else if let Some(lineage) = &mut self.lineage {
            lineage.scan_if_due();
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
    pub(super) fn signal_group(&mut self, signal: Signal) {
        let found = self.walk(|_process| {});
        self.signal_group_of(&found, signal);
    }

    /// Once the group is empty, its id may be another group's.
    fn signal_group_of(&self, found: &[Pid], signal: Signal) {
        if !lists_processes() || found.iter().any(|process| self.is_in_group(*process)) {
            _ = kill_process_group(self.group, signal);
        }
    }

    fn is_in_group(&self, process: Pid) -> bool {
        getpgid(Some(process)) == Ok(self.group)
    }

    /// Whether all have exited, and are reaped. Only the root, which reaps, gets a reliable answer.
    pub(super) fn are_gone(&mut self) -> bool {
        match lists_processes() {
            true => self.walk(|_process| {}).is_empty(),
            false => test_kill_process_group(self.group) == Err(Errno::SRCH),
        }
    }

    /// Lists the descendants, parents first. Visits each before it looks for its children.
    fn walk(&mut self, mut visit: impl FnMut(Pid)) -> Vec<Pid> {
        let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
        for walk in 0..WALKS_MAX {
            self.scan();
            let (count, mut next) = (found.len(), self.children(self.root));
            next.retain(|child| !self.strangers.contains(child));
            while let Some(process) = next.pop() {
                if seen.insert(process.as_raw_pid()) {
                    visit(process);
                    found.push(process);
                }
                next.extend(self.children(process));
            }
            // One scan misses a process whose parent forks it and exits meanwhile.
            if found.len() == count && (walk > 0 || !self.are_tracked()) {
                break;
            }
        }
        found
    }

    fn scan(&mut self) {
        if let Some(lineage) = &mut self.lineage {
            lineage.scan();
        }
    }

    fn children(&self, parent: Pid) -> Vec<Pid> {
        match &self.lineage {
            Some(lineage) => lineage.children(parent),
            None => platform::children(parent),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn strangers_are_left_out() {
        // Each child lives until its input is closed.
        let script = "exec 3<&0; cat <&3 & echo $!; cat <&3 & echo $!; wait";
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        let shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        let mut lines = BufReader::new(shell.stdout.take().unwrap()).lines();
        let mut started = || Pid::from_raw(lines.next()?.ok()?.parse().ok()?);

        let root = Pid::from_child(&shell);
        let (stranger, own) = (started().unwrap(), started().unwrap());
        let mut descendants = Descendants::new(root, root, vec![stranger]);
        assert_eq!(descendants.walk(|_process| {}), [own]);
        shell.wait().unwrap();
        assert!(descendants.are_gone());
    }
}
