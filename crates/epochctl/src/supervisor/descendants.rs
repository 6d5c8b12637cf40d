//! Finds and signals the descendants of a process, whatever their process group or session.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};

use crate::supervisor::lineage::Lineage;
use crate::supervisor::open_calls::OpenCalls;
use crate::supervisor::platform::{self, is_stopped, lists_processes};

/// The most walks of the process tree. A walk misses a process whose parent exits meanwhile, so it
/// is repeated until it finds nothing new. Processes that keep forking would make that endless.
const WALKS_MAX: usize = 8;

/// How often KILL is repeated. Repeating it catches a descendant that was forked while the others
/// were being killed.
pub(super) const KILL_INTERVAL: Duration = Duration::from_millis(10);

/// A process group's id. It is 0 if the group's leader is outside this PID namespace, which rustix
/// does not allow for.
pub(super) type Group = nix::unistd::Pid;

pub(super) fn group_of(process: Pid) -> Option<Group> {
    nix::unistd::getpgid(Some(group_led_by(process))).ok()
}

fn group_led_by(process: Pid) -> Group {
    Group::from_raw(process.as_raw_pid())
}

/// The command and all that it has started.
#[derive(Debug)]
pub(crate) struct Descendants {
    root: Pid,
    /// The command. If it has a process group of its own, this is that group's id too. The kernel
    /// signals a whole group at once, even while its members fork.
    command: Pid,
    /// Children of the root that do not descend from the command.
    strangers: Vec<Pid>,
    /// Once the tree is asked to end, the process groups that have been asked.
    asked: Option<Vec<Group>>,
    /// The tracker of descendants, which is needed only if the root is not a subreaper.
    lineage: Option<Lineage>,
    open_calls: OpenCalls,
    /// The gateway wrappers that the latest KILL or STOP has spared, together with their
    /// descendants.
    spared: Vec<Pid>,
}

/// The processes that a walk has visited, and the gateway wrappers that it has skipped.
struct Walk {
    found: Vec<Pid>,
    spared: Vec<Pid>,
}

impl Descendants {
    /// Creates the set of descendants for a root process that is a subreaper. Orphans are then
    /// adopted by the root, and stay in its tree.
    pub(crate) fn new(root: Pid, command: Pid, strangers: Vec<Pid>, lease_file: &Path) -> Self {
        Self {
            root,
            command,
            strangers,
            asked: None,
            lineage: None,
            open_calls: OpenCalls::beside(lease_file),
            spared: Vec::new(),
        }
    }

    /// Creates the set of descendants for a watchdog that is not a subreaper. Orphans then leave
    /// its tree, so the descendants are tracked by scanning.
    pub(crate) fn tracked(watchdog: Pid, command: Pid, lease_file: &Path) -> Self {
        Self {
            lineage: Some(Lineage::new(watchdog, command, lease_file.as_os_str())),
            ..Self::new(watchdog, command, Vec::new(), lease_file)
        }
    }

    /// Whether the descendants are tracked by scanning. In that case, some may still be running
    /// when the root has no child left.
    fn are_tracked(&self) -> bool {
        self.lineage.is_some()
    }

    /// Whether all descendants are gone, given that the root has no child left.
    pub(crate) fn none_has_left_the_tree(&mut self) -> bool {
        if !self.are_tracked() {
            return true;
        }
        let are_gone = self.are_gone();
        if are_gone {
            // A member of the group may fork and exit faster than a scan.
            self.signal(Signal::KILL);
        }
        are_gone
    }

    /// The id that the command's own process group has, if there is one.
    pub(crate) fn own_group(&self) -> Group {
        group_led_by(self.command)
    }

    /// The root's children. After the command's exit, these are the processes without a parent.
    pub(crate) fn orphans(&mut self) -> Vec<Pid> {
        self.scan();
        self.children(self.root)
    }

    /// Sends KILL, STOP or CONT to each descendant. Failures are ignored: the process has ended, or
    /// belongs to another user. KILL and STOP spare gateway wrappers with [open
    /// calls](crate::supervisor::open_calls).
    pub(crate) fn signal(&mut self, signal: Signal) {
        if signal != Signal::CONT {
            // Signal the command's group before scanning, because a scan takes time and the lease
            // may just have ended.
            if self
                .lineage
                .as_ref()
                .is_some_and(|lineage| lineage.has_group(self.command))
            {
                _ = kill_process_group(self.command, signal);
            }
            // After KILL or STOP, a process forks no more, so the list of its children is complete.
            let walk = self.walk_around_calls(|process| _ = kill_process(process, signal));
            self.spared = walk.spared;
            return self.signal_group_of(&walk.found, signal);
        }
        let found = self.all();
        // Wake children before their parents: a shell with job control that woke first would give
        // up its stopped children.
        for &process in found
            .iter()
            .rev()
            .filter(|process| !self.is_in_group(**process))
        {
            _ = kill_process(process, signal);
        }
        self.signal_group_of(&found, signal);
    }

    /// Returns whether a gateway wrapper that the latest KILL or STOP spared has since finished its
    /// open calls.
    pub(crate) fn has_spared_call_ended(&mut self) -> bool {
        let has_ended = |wrapper| !self.open_calls.wrappers().contains(wrapper);
        self.spared.iter().any(has_ended)
    }

    /// Sends TERM to the descendants in the process groups of the command and of [the
    /// orphans](Self::poll), except in the groups that have been `asked` already.
    ///
    /// Any other process group is left to its parent, unless the group has a stopped process. A
    /// parent such as an init process forwards the signal itself, and a second signal would abort the
    /// child's cleanup.
    pub(crate) fn ask_to_end(&mut self, asked: Vec<Group>) {
        if !lists_processes() && asked.is_empty() {
            self.signal_group_of(&[], Signal::TERM);
        }
        self.asked = Some(asked);
        // Signal the stopped processes too: they are woken next, and must not continue their work.
        let stopped = self
            .all()
            .into_iter()
            .filter(|process| is_stopped(*process));
        self.ask_groups_of(stopped.chain(self.children(self.root)).collect());
    }

    /// Sends TERM to the descendants in these process groups that ignore `signal`.
    pub(crate) fn ask_those_who_ignore(&mut self, signal: Signal, groups: &[Group]) {
        self.ask(groups, |process| platform::ignores(process, signal));
    }

    /// Looks for new descendants. If the tree has been asked to end, also asks each process group in
    /// which a process has been orphaned since then. Call this regularly.
    pub(crate) fn poll(&mut self) {
        if self.asked.is_some() {
            let orphans = self.orphans();
            self.ask_groups_of(orphans);
        } else if let Some(lineage) = &mut self.lineage {
            lineage.scan_if_due();
        }
    }

    fn ask_groups_of(&mut self, processes: Vec<Pid>) {
        let asked = self.asked.get_or_insert_default();
        let groups = processes.into_iter().filter_map(group_of);
        let new: Vec<_> = groups.filter(|group| !asked.contains(group)).collect();
        asked.extend(&new);
        if !new.is_empty() {
            self.ask(&new, |_process| true);
        }
    }

    /// Signals the processes one by one, because the caller's group has other members too.
    fn ask(&mut self, groups: &[Group], is_meant: impl Fn(Pid) -> bool) {
        // List the processes before signalling any, so that a process which a signal handler starts
        // for its cleanup does not get the signal.
        for process in self.walk_around_calls(|_process| {}).found {
            if group_of(process).is_some_and(|group| groups.contains(&group)) && is_meant(process) {
                _ = kill_process(process, Signal::TERM);
            }
        }
    }

    /// Sends a signal to the command's own process group, if it has one.
    pub(crate) fn signal_group(&mut self, signal: Signal) {
        let found = self.all();
        self.signal_group_of(&found, signal);
    }

    /// Signals the command's own process group, but only if it still has a member. Once the group is
    /// empty, the system may reuse its id for another group.
    fn signal_group_of(&self, found: &[Pid], signal: Signal) {
        if !lists_processes() || found.iter().any(|process| self.is_in_group(*process)) {
            _ = kill_process_group(self.command, signal);
        }
    }

    fn is_in_group(&self, process: Pid) -> bool {
        group_of(process) == Some(self.own_group())
    }

    /// Whether all descendants have exited and are reaped. Only the root, which reaps them, gets a
    /// reliable answer.
    pub(crate) fn are_gone(&mut self) -> bool {
        match lists_processes() {
            true => self.all().is_empty(),
            false => test_kill_process_group(self.command) == Err(Errno::SRCH),
        }
    }

    /// Lists the descendants, parents first.
    pub(crate) fn all(&mut self) -> Vec<Pid> {
        self.walk(|_descendants, _process| true)
    }

    /// Visits the descendants, except each wrapper with an open call and what it has started.
    fn walk_around_calls(&mut self, mut visit: impl FnMut(Pid)) -> Walk {
        let mut spared = Vec::new();
        let mut wrappers = None;
        let found = self.walk(|descendants, process| {
            // A gateway wrapper always leads its own process group, so only such leaders are looked
            // up in the open calls. The command's own group is therefore never spared, and for most
            // commands no file is read.
            let is_leader =
                process != descendants.command && group_of(process) == Some(group_led_by(process));
            let list = || descendants.open_calls.wrappers();
            let is_spared = is_leader && wrappers.get_or_insert_with(list).contains(&process);
            match is_spared {
                true => spared.push(process),
                false => visit(process),
            }
            !is_spared
        });
        Walk { found, spared }
    }

    /// Lists descendants, parents first. Calls `enter` for each before it looks for its children. If
    /// that returns false, the process and its descendants are left out.
    fn walk(&mut self, mut enter: impl FnMut(&mut Self, Pid) -> bool) -> Vec<Pid> {
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        for walk in 0..WALKS_MAX {
            self.scan();
            let count = found.len();
            let mut next = self.children(self.root);
            next.retain(|child| !self.strangers.contains(child));
            while let Some(process) = next.pop() {
                if !seen.contains(&process.as_raw_pid()) {
                    if !enter(self, process) {
                        continue;
                    }
                    seen.insert(process.as_raw_pid());
                    found.push(process);
                }
                next.extend(self.children(process));
            }
            // Scan tracked descendants at least twice: one scan misses a process whose parent forks
            // it and exits meanwhile.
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
        let stranger = started().unwrap();
        let own = started().unwrap();
        let mut descendants = Descendants::new(root, root, vec![stranger], Path::new("lease"));
        assert_eq!(descendants.all(), [own]);
        shell.wait().unwrap();
        assert!(descendants.are_gone());
    }
}
