//! Whether a process group still has live members.

use std::fs;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process_group};

/// Zombies do not count. One whose parent is outside the group may never be reaped, and stays in the
/// group forever.
#[derive(Debug)]
pub(super) struct GroupMembers {
    group: Pid,
    /// A member that was alive at the last check. While it lives, `/proc` need not be scanned.
    known: Option<i32>,
}

impl GroupMembers {
    pub(super) fn of(group: Pid) -> Self {
        Self { group, known: None }
    }

    /// Whether no member is alive.
    pub(super) fn are_gone(&mut self) -> bool {
        // Only ESRCH means empty: EPERM means that a member exists.
        if test_kill_process_group(self.group) == Err(Errno::SRCH) {
            return true;
        }
        // Scan twice: one scan can miss a child that was forked while its parent exited.
        (0..2).all(|_look| self.only_zombies_are_left())
    }

    fn only_zombies_are_left(&mut self) -> bool {
        if let Some(known) = self.known
            && self.liveness(known) == Some(ProcessStatus::Alive)
        {
            return false;
        }
        let Ok(processes) = fs::read_dir("/proc") else {
            return false;
        };
        let ids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let mut has_zombies = false;
        for id in ids {
            match self.liveness(id) {
                Some(ProcessStatus::Alive) => {
                    self.known = Some(id);
                    return false;
                }
                Some(ProcessStatus::Zombie) => has_zombies = true,
                None => {}
            }
        }
        // If no member was found at all, `/proc` hides them.
        has_zombies
    }

    /// `None` for a process outside the group.
    fn liveness(&self, process: i32) -> Option<ProcessStatus> {
        let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
        let (group, state) = parse(&stat)?;
        (group == self.group.as_raw_pid()).then_some(state)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProcessStatus {
    Alive,
    Zombie,
}

/// The group and the state in a `/proc/…/stat`.
fn parse(stat: &str) -> Option<(i32, ProcessStatus)> {
    // The name before it may have spaces and parentheses.
    let (_id_and_name, rest) = stat.rsplit_once(") ")?;
    let mut fields = rest.split(' ');
    let letter = fields.next()?;
    let group = fields.nth(1)?.parse().ok()?;
    let threads: u64 = fields.nth(14)?.parse().ok()?;
    // The first thread of a process may end before the others.
    let has_ended = matches!(letter, "Z" | "X") && threads <= 1;
    let state = match has_ended {
        true => ProcessStatus::Zombie,
        false => ProcessStatus::Alive,
    };
    Some((group, state))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(name: &str, state: &str, threads: u64) -> String {
        format!("77 ({name}) {state} 1 42 42 0 -1 4228364 0 0 0 0 0 0 0 0 20 0 {threads} 0 9000 0")
    }

    #[test]
    fn only_a_process_without_a_thread_that_runs_has_ended() {
        assert_eq!(parse(&stat("a", "S", 1)), Some((42, ProcessStatus::Alive)));
        assert_eq!(parse(&stat("a", "T", 1)), Some((42, ProcessStatus::Alive)));
        assert_eq!(parse(&stat("a", "Z", 1)), Some((42, ProcessStatus::Zombie)));
        assert_eq!(parse(&stat("a", "Z", 2)), Some((42, ProcessStatus::Alive)));
        assert_eq!(
            parse(&stat("a) Z 1 (b", "S", 1)),
            Some((42, ProcessStatus::Alive))
        );
        assert_eq!(parse("77 (a) Z"), None);
    }
}
