//! Decides whether this node is *caught up*, which means that a quorum could rely on it without
//! waiting. Pings report the result. Readiness, the status, promotion and leader transfer all use it.
//!
//! Lag is measured in time, by rounds as in section 4.2.1 of Ongaro's thesis. A round's target is
//! the leader's commit index at its start, and a node that gets there quickly is caught up. Counting
//! entries would not do: twenty of them can be 20 MB, and a snapshot can take minutes.
//!
//! Invariant: after a start, and after each period without a leader, a node counts as behind until it
//! is shown to be caught up. The check needs only the commit index in heartbeats.

use std::time::Duration;

use super::Protocol;
use crate::timing::{
    BEHIND_AFTER, CAUGHT_UP_COMMITS, CAUGHT_UP_WITHIN, LEADER_NAMED_FOR, OLD_COMMITS_ARRIVE_WITHIN,
};
use crate::types::{LeaderId, LogId};

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The highest commit index, with the time of the last announcement.
    latest: Option<Commit>,
    /// The leader's announcements of its commit index count only from this time on. Earlier
    /// announcements may have waited in a socket's buffer.
    counts_from: Duration,
    round: Option<CatchUpRound>,
}

#[derive(Debug, Clone, Copy)]
struct Commit {
    id: LogId,
    announced: Duration,
}

#[derive(Debug)]
struct CatchUpRound {
    target: Commit,
    is_caught_up: bool,
}

impl Protocol {
    /// Records the commit index that `leader`, which may be this node, has announced.
    pub(crate) fn on_commit(&mut self, leader: &LeaderId, committed: Option<LogId>) {
        // Until a leader has committed an entry of its own, its commit index can be far too low.
        let Some(id) = committed.filter(|id| id.leader_id == *leader) else {
            return;
        };
        let announced = self.now.boot;
        let earlier = self.catch_up.latest;
        if earlier.is_some() && self.current_commit().is_none() {
            self.catch_up.round = None;
            self.catch_up.counts_from = announced + OLD_COMMITS_ARRIVE_WITHIN;
        }
        // Keep the highest commit index, because a heartbeat can overtake an earlier, large append.
        let id = earlier.map_or(id, |earlier| earlier.id.max(id));
        self.catch_up.latest = Some(Commit { id, announced });
    }

    /// Updates whether this node is caught up, from what it has `applied`.
    pub(crate) fn check_catch_up(&mut self, applied: Option<LogId>) {
        let latest = self.current_commit();
        let Some(latest) = latest.filter(|commit| commit.announced >= self.catch_up.counts_from)
        else {
            return;
        };
        let caught_up_within = CAUGHT_UP_WITHIN + self.commit_time() * CAUGHT_UP_COMMITS;
        let behind_after = self.stretch(BEHIND_AFTER);
        let round = self.catch_up.round.get_or_insert(CatchUpRound {
            target: latest,
            is_caught_up: false,
        });
        let taken = self.now.boot.saturating_sub(round.target.announced);
        if applied >= Some(round.target.id) {
            round.is_caught_up |= taken <= caught_up_within || applied >= Some(latest.id);
            round.target = latest;
        } else if taken > behind_after {
            round.is_caught_up = false;
        }
    }

    /// Whether this node was caught up at the last check. False once no leader is announcing a commit
    /// index.
    pub(crate) fn is_caught_up(&self) -> bool {
        let round = self.catch_up.round.as_ref();
        self.current_commit().is_some() && round.is_some_and(|round| round.is_caught_up)
    }

    fn current_commit(&self) -> Option<Commit> {
        let latest = self.catch_up.latest;
        latest.filter(|commit| self.since(commit.announced) < LEADER_NAMED_FOR)
    }
}
