//! Detects a *stuck* leader: its heartbeats reach a quorum, but its entries or lease renewals do
//! not.
//!
//! Heartbeats are small, and have a connection of their own, so they can pass where larger messages
//! fail. The followers then start no election, and the cluster would serve nothing for as long as
//! the fault lasts.
//!
//! Invariant: a stuck leader resigns, but only if another voter could lead a quorum without it. It
//! then delays its own campaign, because it has the longest log and would win again. Time spent
//! waiting for slow disks, or for a voter that is catching up, does not count towards being stuck.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::Leadership;

use super::Protocol;
use crate::timing::{DOUBLINGS_MAX, FLUSH_HANGS_AFTER, STUCK_AFTER};
use crate::types::{self, LogId};

/// A leadership resets the count of failed leaderships once it has lasted this many times the time-out
/// for a stuck leader.
const PROVEN_AFTER: u32 = 10;

/// What a stuck leader fails to replicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unreplicated {
    #[error("no entry reaches a majority")]
    Entries,
    #[error("no renewal reaches a majority")]
    Renewals,
}

/// The uncommitted entry by which the leader's progress is measured.
#[derive(Debug, Clone, Copy)]
struct AwaitedEntry {
    log_id: LogId,
    /// The time from which the delay counts. It is the start of the wait for the commit, or the last
    /// time at which the delay was explained by slow disks or by a voter that was catching up.
    since: Duration,
}

/// The progress of this node's latest leadership, and the failures of the earlier ones.
#[derive(Debug, Default)]
pub(super) struct StuckDetector {
    awaited: Option<AwaitedEntry>,
    /// The send time of the first failed round of renewals since the last successful one.
    renewals_failing_since: Option<Duration>,
    /// When the leadership first committed an entry of its own.
    committed_since: Option<Duration>,
    is_stuck: bool,
    /// How many leaderships in a row were stuck, or committed nothing.
    failures: u32,
    /// This node does not campaign before this time, provided that another voter could lead.
    defers_until: Duration,
}

impl StuckDetector {
    pub(super) fn begin_leadership(&mut self) {
        *self = Self {
            failures: self.failures,
            ..Self::default()
        };
    }
}

impl Protocol {
    /// Records whether the round of lease renewals that was sent at `sent` has reached a majority.
    pub(crate) fn on_renewals(
        &mut self,
        leadership: Leadership,
        sent: Duration,
        has_majority: bool,
    ) {
        if !self.may_lead(leadership) {
            return;
        }
        if has_majority {
            self.stuck.renewals_failing_since = None;
        } else {
            self.stuck.renewals_failing_since.get_or_insert(sent);
        }
    }

    /// Updates [`Self::is_stuck`]. If this leader should resign, returns what it fails to
    /// replicate.
    ///
    /// `raft_committed` is openraft's commit index. `progress` has the time at which each follower
    /// last accepted entries or a snapshot chunk.
    pub(crate) fn check_stuck(
        &mut self,
        leadership: Leadership,
        raft_committed: Option<LogId>,
        progress: &BTreeMap<NodeId, Duration>,
    ) -> Option<Unreplicated> {
        // Do not mark an ended leadership as stuck: nothing would clear `is_stuck` again.
        if !self.may_lead(leadership) {
            return None;
        }
        let now = self.now.boot;
        let time_out = self.resigns_after();
        if raft_committed.is_some_and(|log_id| types::leadership(&log_id.leader_id) == leadership) {
            self.stuck.committed_since.get_or_insert(now);
        }
        crate::plant!(StuckLeaderStays => return None);
        // A single commit does not reset the count of failures. A leader's first entry is as small as a
        // heartbeat, so it can get through where larger entries cannot.
        if let Some(since) = self.stuck.committed_since
            && now >= since + time_out * PROVEN_AFTER
        {
            self.stuck.failures = 0;
        }
        self.stuck.awaited = self.awaited_entry(raft_committed, progress);
        // After earlier failed leaderships, this leader waits longer before it resigns. It still
        // reports itself as stuck after the usual time.
        self.stuck.is_stuck = self.unreplicated_for(self.stretch(STUCK_AFTER)).is_some();
        self.unreplicated_for(time_out)
            .filter(|_| self.has_possible_successor())
    }

    /// Returns the entry whose commit the leader is waiting for. The same entry is returned until it is
    /// committed. After that, the log's last entry is chosen if it is uncommitted.
    fn awaited_entry(
        &self,
        raft_committed: Option<LogId>,
        progress: &BTreeMap<NodeId, Duration>,
    ) -> Option<AwaitedEntry> {
        let is_pending = |log_id: &LogId| Some(*log_id) > raft_committed;
        let mut awaited = match self.stuck.awaited {
            Some(awaited) if is_pending(&awaited.log_id) => awaited,
            Some(_) | None => AwaitedEntry {
                log_id: self.disk.last_log_id.filter(is_pending)?,
                since: self.now.boot,
            },
        };
        let excused = self.last_excused(awaited.log_id, progress);
        awaited.since = awaited.since.max(excused);
        Some(awaited)
    }

    /// Returns what has failed to reach a majority for `time` or longer: the entries or the lease
    /// renewals. Returns `None` if neither has.
    fn unreplicated_for(&self, time: Duration) -> Option<Unreplicated> {
        if let Some(awaited) = self.stuck.awaited
            && self.since(awaited.since) >= time
        {
            return Some(Unreplicated::Entries);
        }
        let failing_since = self.stuck.renewals_failing_since?;
        (self.since(failing_since) >= time).then_some(Unreplicated::Renewals)
    }

    /// Returns the last time at which the delay in committing `entry` was explained by slow disks, or
    /// by a voter that was catching up. Time before that does not count towards being stuck.
    fn last_excused(&self, entry: LogId, progress: &BTreeMap<NodeId, Duration>) -> Duration {
        let is_slow = |flush: Duration| flush >= STUCK_AFTER / 2;
        let has_slow_disk = |voter| {
            self.peers
                .get(&voter)
                .is_some_and(|status| is_slow(status.flush))
        };
        if is_slow(self.own_flush())
            || !self.is_quorum(|voter| self.is_reachable(voter) && !has_slow_disk(voter))
        {
            return self.now.boot;
        }
        let behind = self
            .reachable_voters()
            .filter(|(_, status)| status.last_log_id < Some(entry));
        let advanced = behind.filter_map(|(voter, _)| progress.get(&voter).copied());
        advanced.max().unwrap_or_default()
    }

    fn resigns_after(&self) -> Duration {
        self.stretch(STUCK_AFTER.saturating_mul(1 << self.stuck.failures.min(DOUBLINGS_MAX)))
    }

    /// Whether another voter reaches a majority without this node, and could lead it.
    fn has_possible_successor(&self) -> bool {
        let mut voters = self.reachable_voters();
        voters.any(|(_, status)| {
            let can_commit = status
                .flush_without_me
                .is_some_and(|flush| flush < FLUSH_HANGS_AFTER);
            status.knows_time && !status.quiet && !status.stuck && can_commit
        })
    }

    /// Records that this node's leadership has ended. It counts as failed if it was stuck, or
    /// committed nothing.
    pub(super) fn record_leadership_end(&mut self) {
        let was_stuck = std::mem::take(&mut self.stuck.is_stuck);
        if was_stuck || self.stuck.committed_since.is_none() {
            self.stuck.defers_until = self.now.boot + self.stretch(STUCK_AFTER);
            self.stuck.failures = self.stuck.failures.saturating_add(1);
        } else {
            self.stuck.failures = 0;
        }
    }

    /// Returns how many leaderships of this node in a row were stuck, or have committed nothing.
    pub(crate) fn failed_leaderships(&self) -> u32 {
        self.stuck.failures
    }

    /// Whether this node leads and is stuck, or leaves the next election to others because its last
    /// leadership failed.
    pub(crate) fn is_stuck(&self) -> bool {
        let defers = self.now.boot < self.stuck.defers_until && self.has_possible_successor();
        self.stuck.is_stuck || defers
    }
}
