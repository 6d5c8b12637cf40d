//! Whether this leader gets its work done.
//!
//! Heartbeats are small, and have a connection of their own. So they may be answered while no entry and no
//! renewal gets through. Such a leader gives up, and lets the others campaign first: it has the longest
//! log, and would otherwise win again.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::Leadership;

use super::Protocol;
use crate::timing::{DOUBLINGS_MAX, FLUSH_HANGS_AFTER, STUCK_AFTER};
use crate::types::{self, LogId};

/// A leadership that has lasted this many times its time-out is not one of a row of failures.
const PROVEN_AFTER: u32 = 10;

/// The work of this node's latest leadership, and what came of the earlier ones.
#[derive(Debug, Default)]
pub(super) struct Work {
    /// An entry that is not committed yet, and since when nothing has explained that.
    awaited: Option<(LogId, Duration)>,
    /// When the first renewals were sent that no majority has noted, since the last that were.
    unnoted_since: Option<Duration>,
    /// When it first committed an entry of its own.
    committed_since: Option<Duration>,
    is_stuck: bool,
    /// Leaderships in a row that were stuck, or have committed nothing.
    failures: u32,
    /// Until then it lets the others campaign.
    defers_until: Duration,
}

impl Work {
    pub(super) fn begin_leadership(&mut self) {
        *self = Self {
            failures: self.failures,
            ..Self::default()
        };
    }
}

impl Protocol {
    pub(crate) fn on_renewals(&mut self, leadership: Leadership, sent: Duration, is_noted: bool) {
        if self.may_lead(leadership) {
            let since = self.work.unnoted_since.or(Some(sent));
            self.work.unnoted_since = since.filter(|_| !is_noted);
        }
    }

    /// Judges the running `leadership`. `counted` is what openraft takes for committed, and `progress` has
    /// when each follower last accepted anything. Returns what has stood still, if another node should lead.
    pub(crate) fn judge_work(
        &mut self,
        leadership: Leadership,
        counted: Option<LogId>,
        progress: &BTreeMap<NodeId, Duration>,
    ) -> Option<&'static str> {
        // Once it has ended, nothing would take the verdict back.
        if !self.may_lead(leadership) {
            return None;
        }
        let (now, within) = (self.now.boot, self.resigns_after());
        if counted.is_some_and(|it| types::leadership(&it.leader_id) == leadership) {
            self.work.committed_since.get_or_insert(now);
        }
        crate::plant!(StuckLeaderStays => return None);
        // Its first entry is small, and proves little.
        if self
            .work
            .committed_since
            .is_some_and(|it| now >= it + within * PROVEN_AFTER)
        {
            self.work.failures = 0;
        }
        let pending = |entry: &LogId| Some(*entry) > counted;
        let awaited = self.work.awaited.filter(|(entry, _)| pending(entry));
        let awaited = awaited.or(self
            .disk
            .last_log_id
            .filter(pending)
            .map(|entry| (entry, now)));
        self.work.awaited =
            awaited.map(|(entry, since)| (entry, since.max(self.explained(entry, progress))));
        // Earlier failures put off the resignation, but not the report.
        self.work.is_stuck = self.stalled_for(self.stretch(STUCK_AFTER)).is_some();
        self.stalled_for(within).filter(|_| self.has_rival())
    }

    /// What has stood still for this long.
    fn stalled_for(&self, time: Duration) -> Option<&'static str> {
        let is_long_ago = |since: Option<Duration>| since.is_some_and(|it| self.since(it) >= time);
        if is_long_ago(self.work.awaited.map(|(_, since)| since)) {
            return Some("no entry reaches a majority");
        }
        is_long_ago(self.work.unnoted_since).then_some("no renewal reaches a majority")
    }

    /// The last time at which slow disks, or a voter that catches up, explained the wait for `entry`.
    fn explained(&self, entry: LogId, progress: &BTreeMap<NodeId, Duration>) -> Duration {
        let is_slow = |flush: Duration| flush >= STUCK_AFTER / 2;
        let has_slow_disk = |voter| {
            self.peers
                .get(&voter)
                .and_then(|it| it.flush)
                .is_some_and(is_slow)
        };
        if is_slow(self.own_flush())
            || !self.is_quorum(|voter| self.is_reachable(voter) && !has_slow_disk(voter))
        {
            return self.now.boot;
        }
        let behind = self
            .able_voters()
            .filter(|(_, it)| it.last_log_id < Some(entry));
        let advanced = behind.filter_map(|(voter, _)| progress.get(&voter).copied());
        advanced.max().unwrap_or_default()
    }

    fn resigns_after(&self) -> Duration {
        self.stretch(STUCK_AFTER.saturating_mul(1 << self.work.failures.min(DOUBLINGS_MAX)))
    }

    /// Whether another voter reaches a majority without this node, and could lead it.
    fn has_rival(&self) -> bool {
        let mut voters = self.able_voters();
        voters.any(|(_, it)| {
            let can_commit = it
                .flush_without_me
                .is_some_and(|flush| flush < FLUSH_HANGS_AFTER);
            it.knows_time && !it.quiet && !it.stuck && can_commit
        })
    }

    /// This node's own leadership has ended.
    pub(super) fn end_work(&mut self) {
        if std::mem::take(&mut self.work.is_stuck) || self.work.committed_since.is_none() {
            self.work.defers_until = self.now.boot + self.stretch(STUCK_AFTER);
            self.work.failures = self.work.failures.saturating_add(1);
        } else {
            self.work.failures = 0;
        }
    }

    /// How many leaderships of this node in a row were stuck, or have committed nothing.
    pub(crate) fn failed_leaderships(&self) -> u32 {
        self.work.failures
    }

    /// Whether this node leads and is stuck, or leaves the next election to others after such a leadership.
    pub(crate) fn is_stuck(&self) -> bool {
        self.work.is_stuck || self.now.boot < self.work.defers_until && self.has_rival()
    }
}
