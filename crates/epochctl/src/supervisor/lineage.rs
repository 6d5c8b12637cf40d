//! Tracks the command's descendants on a system without subreapers, where an orphan leaves the tree.
//!
//! A process counts as a descendant (a *member*) if it is the command, if it was a member at the last
//! scan, if its parent is one, if a member has created its process group, or if it has inherited the command's
//! `EPOCH_LEASE_FILE`.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, getpid, test_kill_process_group};
use tokio::time::Instant;

use crate::supervisor::lease_deadline::LEASE_VARIABLE;
use crate::supervisor::platform::{self, Process};

/// How often to scan while nothing happens. A scan reads every process of the machine.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// How long the known groups stay valid without a scan. After a longer pause, as under Ctrl-Z, a
/// group's id may have been reused.
const GROUPS_VALID_FOR: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Lineage {
    watchdog: Pid,
    /// The command, until the first scan has found it or missed it.
    command: Option<Pid>,
    mark: OsString,
    members: Vec<Process>,
    /// The process groups that members have created, or may create before the next scan.
    groups: Vec<Pid>,
    scanned: Instant,
}

impl Lineage {
    pub(crate) fn new(watchdog: Pid, command: Pid, lease_file: &OsStr) -> Self {
        Self {
            watchdog,
            command: Some(command),
            mark: [LEASE_VARIABLE.as_ref(), lease_file].join(OsStr::new("=")),
            members: Vec::new(),
            groups: vec![command],
            scanned: Instant::now(),
        }
    }

    pub(crate) fn scan_if_due(&mut self) {
        if self.scanned.elapsed() >= SCAN_INTERVAL {
            self.scan();
        }
    }

    pub(crate) fn scan(&mut self) {
        let all = platform::processes(&self.mark);
        // If the listing lacks this very process, the listing has failed. Ignore it, because it
        // would look as if all members had exited.
        if all.iter().any(|process| process.id == getpid()) {
            // Ask the kernel which groups still exist. The listing is not atomic, and may miss a
            // whole group whose members fork and exit.
            self.groups
                .retain(|group| test_kill_process_group(*group) != Err(Errno::SRCH));
            self.update(all);
        }
    }

    fn update(&mut self, mut others: Vec<Process>) {
        let (known, command) = (std::mem::take(&mut self.members), self.command.take());
        let is_known = |process: &Process| {
            let is_same = |old: &Process| (old.id, old.started) == (process.id, process.started);
            command == Some(process.id) || known.iter().any(is_same)
        };
        if self.scanned.elapsed() > GROUPS_VALID_FOR {
            // Keep a group only if it still contains a known member or the command itself. The
            // command is recognised as the watchdog's only child.
            let proves =
                |process: &Process| is_known(process) || process.parent == Some(self.watchdog);
            self.groups.retain(|group| {
                others
                    .iter()
                    .any(|process| process.group == *group && proves(process))
            });
        }
        self.scanned = Instant::now();
        loop {
            let count = others.len();
            others.retain(|process| {
                let is_related = self.groups.contains(&process.group) || self.has_parent(process);
                let is_member = process.is_marked || is_related || is_known(process);
                if is_member {
                    self.add(*process);
                }
                !is_member
            });
            if others.len() == count {
                return;
            }
        }
    }

    fn add(&mut self, member: Process) {
        if !self.groups.contains(&member.id) {
            self.groups.push(member.id);
        }
        self.members.push(member);
    }

    /// Whether a process group is known to belong to the members, without another scan.
    pub(crate) fn has_group(&self, group: Pid) -> bool {
        self.scanned.elapsed() <= GROUPS_VALID_FOR && self.groups.contains(&group)
    }

    fn has_parent(&self, process: &Process) -> bool {
        self.members
            .iter()
            .any(|member| Some(member.id) == process.parent)
    }

    /// Returns the children that `parent` had at the last scan. Orphans count as children of the
    /// watchdog, as if it had adopted them.
    pub(crate) fn children(&self, parent: Pid) -> Vec<Pid> {
        let is_child = |member: &&Process| match parent == self.watchdog {
            true => !self.has_parent(member),
            false => member.parent == Some(parent),
        };
        self.members
            .iter()
            .filter(is_child)
            .map(|member| member.id)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pid(id: i32) -> Pid {
        Pid::from_raw(id).unwrap()
    }

    /// Scans a table of processes, and returns the members. Each row is a process's id, parent,
    /// group and start time. Process 1 is init, and 10 is the watchdog.
    fn members(lineage: &mut Lineage, table: &[(i32, i32, i32, u64)]) -> Vec<i32> {
        let process = |&(id, parent, group, started)| Process {
            id: pid(id),
            started,
            parent: Some(pid(parent)),
            group: pid(group),
            is_marked: false,
        };
        lineage.update(table.iter().map(process).collect());
        let mut ids: Vec<_> = lineage
            .members
            .iter()
            .map(|member| member.id.as_raw_pid())
            .collect();
        ids.sort_unstable();
        ids
    }

    #[test]
    fn orphans_stay_members_and_a_group_that_a_member_only_joined_is_left_out() {
        let mut lineage = Lineage::new(pid(10), pid(11), OsStr::new("lease"));
        let table = [
            (13, 12, 5, 0),
            (12, 11, 12, 0),
            (11, 10, 11, 0),
            (10, 5, 10, 0),
            (5, 1, 5, 0),
        ];
        assert_eq!(members(&mut lineage, &table), [11, 12, 13]);
        let table = [(5, 1, 5, 0), (13, 1, 5, 0), (14, 1, 12, 0)];
        assert_eq!(members(&mut lineage, &table), [13, 14]);
        assert_eq!(lineage.children(pid(10)).len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_long_stop_a_stranger_with_a_members_id_is_left_out() {
        let mut lineage = Lineage::new(pid(10), pid(11), OsStr::new("lease"));
        let table = [(11, 10, 11, 0), (12, 11, 12, 0)];
        assert_eq!(members(&mut lineage, &table), [11, 12]);
        tokio::time::advance(GROUPS_VALID_FOR * 2).await;
        let table = [(11, 10, 11, 0), (12, 1, 12, 7), (13, 1, 11, 7)];
        assert_eq!(members(&mut lineage, &table), [11, 13]);
    }
}
