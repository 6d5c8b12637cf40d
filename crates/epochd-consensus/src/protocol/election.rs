//! Decides when this node campaigns.
//!
//! Invariant: a node campaigns only if the latest pings show a quorum that would vote for it. This
//! replaces Raft's pre-vote. Any other campaign would fail, and its higher term would depose a
//! healthy leader, or spoil the campaign of a node that could win.
//!
//! Voters take turns instead of waiting a random time: the longest log first, and then the lowest
//! id. The first turn begins when the [`ElectionTimer`] expires. If a round of turns elects nobody,
//! the next one follows after a time-out that doubles.

use std::cmp::Reverse;
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::Leadership;

use super::clocks::ClockAgreement;
use super::{PeerStatus, Protocol};
use crate::timing::{
    DEFER_FOR, DOUBLINGS_MAX, FLUSH_HANGS_AFTER, LEASES_APART, PAUSE_MIN, PING_INTERVAL,
    STATUS_POLL_INTERVAL, TURN,
};
use crate::types::LogId;

/// How many of its own turns to campaign a node skips, so that the voters whose turns come earlier can
/// write the log's first entry.
pub(super) const FIRST_ENTRY_DEFERRED_TURNS: u32 = 3;

/// The moment from which this node's election timer counts, and the event that set it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ElectionTimer {
    /// This process has had no leader yet. The timer counts from the end of its quiet second.
    Initial,
    /// The timer counts from the leader's last message.
    SinceLeaderMessage(Duration),
    /// The timer counts from when this node campaigned or voted, or a leader stepped down.
    SinceElection(Duration),
}

/// The time-out of the latest election.
///
/// The time-out shrinks when the measurements of slow flushes expire, which happens on all voters at
/// about the same moment. This struct keeps the voters' turns from shrinking with the time-out.
/// Otherwise the voters would campaign together and spoil each other's elections, round after round.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Round {
    begun: Duration,
    /// The time of the last check at which the time-out had not expired. The voters' turns to campaign
    /// do not begin before this time.
    last_running: Duration,
    /// The longest commit time that was seen while the time-out ran.
    commit_time: Duration,
}

/// Whether this node should campaign now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Campaign {
    /// Do nothing: this node's turn has not come, or it could not win.
    Wait,
    /// Poll the peers: it is this node's turn, but the last pings may be too old to show that the
    /// others are ready.
    PollPeers,
    /// Start a campaign.
    Begin,
}

impl Protocol {
    /// Decides whether to campaign now. Also returns the pause until the next call.
    pub(crate) fn campaign(&mut self) -> (Campaign, Duration) {
        self.deduct_pause();
        self.update_round();
        if self.leads() {
            return (Campaign::Wait, PING_INTERVAL);
        }
        let now = self.now.boot;
        let turn = self.own_turn_begins();
        if now < turn {
            (Campaign::Wait, PING_INTERVAL.min(turn - now))
        } else if self.disk.flushes.is_running() {
            // Wait for the running write, which may be a vote for another candidate. A campaign
            // would also queue behind that write, and might depose a leader that is elected
            // meanwhile.
            (Campaign::Wait, STATUS_POLL_INTERVAL)
        } else if self.may_campaign() {
            self.on_campaign();
            (Campaign::Begin, PING_INTERVAL)
        } else if self.since(turn) < self.timing.lease() {
            (Campaign::PollPeers, STATUS_POLL_INTERVAL)
        } else {
            (Campaign::Wait, PING_INTERVAL)
        }
    }

    pub(crate) fn on_campaign(&mut self) {
        self.election_timer = ElectionTimer::SinceElection(self.now.boot);
        self.campaigns = self.campaigns.saturating_add(1);
    }

    /// Records that this node has voted for `candidate`. The node then skips its own turn, because
    /// its campaign would depose that candidate before the first heartbeat arrives.
    pub(crate) fn on_vote_granted(&mut self, candidate: Leadership) {
        if self.voted.max(self.followed) < Some(candidate) {
            self.voted = Some(candidate);
            self.election_timer = ElectionTimer::SinceElection(self.now.boot);
        }
    }

    fn update_round(&mut self) {
        let ElectionTimer::SinceElection(begun) = self.election_timer else {
            self.round = Round::default();
            return;
        };
        if self.round.begun != begun {
            self.round = Round {
                begun,
                ..Round::default()
            };
        }
        if self.now.boot < self.election_ends(begun) {
            self.round.last_running = self.now.boot;
            self.round.commit_time = self.round.commit_time.max(self.commit_time());
        }
    }

    fn election_ends(&self, begun: Duration) -> Duration {
        let doublings = self.campaigns.saturating_sub(1).min(DOUBLINGS_MAX);
        let time_out = self.timing.election().saturating_mul(1 << doublings);
        begun.saturating_add(self.stretch(time_out))
    }

    /// If this process was paused, subtracts the length of the pause from the time since the leader's
    /// last message, because no message could be received during the pause.
    fn deduct_pause(&mut self) {
        let last = self.timer_checked.replace(self.now.boot);
        if let Some(last) = last
            && let ElectionTimer::SinceLeaderMessage(since) = self.election_timer
            && self.since(last) > PAUSE_MIN
        {
            self.election_timer =
                ElectionTimer::SinceLeaderMessage(self.now.boot - last.saturating_sub(since));
        }
    }

    /// Whether this node is fit to lead, and a quorum would vote for it.
    ///
    /// A node that does not know the time could issue no epoch, so it first leaves the election to
    /// voters that do know the time.
    pub(crate) fn may_campaign(&mut self) -> bool {
        let time = self.time();
        let defers = time.known.is_none()
            && self.now.boot < self.defers_since + DEFER_FOR
            && self.another_knows_time();
        !self.is_quiet()
            && !self.has_slow_disk()
            && !self.is_stuck()
            && time.agreement != ClockAgreement::Off
            && !defers
            && self.rollback.own_loss().is_none()
            && self.is_quorum(|voter| self.would_vote(voter))
    }

    /// Whether `voter` would grant this node its vote, judged by its latest status.
    fn would_vote(&self, voter: NodeId) -> bool {
        let Some((_, status)) = self.reachable_voters().find(|(node, _)| *node == voter) else {
            return false;
        };
        let is_free = !status.has_leader && !status.quiet;
        let can_store_a_vote = status.flush < FLUSH_HANGS_AFTER;
        is_free && can_store_a_vote && status.last_log_id <= self.disk.last_log_id
    }

    /// Whether this node should write the log's first entry. There are two conditions. First, no peer
    /// has an entry after the first one. Second, each reachable voter has an empty log and a higher id
    /// than this node. The second condition lapses after a few turns, because a voter with a lower id
    /// may be unable to campaign. If two nodes write the entry at once, that is safe but costs an
    /// election.
    pub(crate) fn may_initialize(&self) -> bool {
        let mut voters = self.reachable_voters();
        let is_first =
            !voters.any(|(voter, status)| status.last_log_id.is_some() || voter < self.me);
        let has_later_entries = |status: &PeerStatus| status.last_log_id > Some(LogId::default());
        self.disk.last_log_id.is_none()
            && !self.peers.values().any(has_later_entries)
            && (is_first || self.campaigns > FIRST_ENTRY_DEFERRED_TURNS)
    }

    /// When this node's turn begins.
    fn own_turn_begins(&self) -> Duration {
        let first_turn = match self.election_timer {
            ElectionTimer::Initial => self.quiet_until,
            ElectionTimer::SinceLeaderMessage(since) if self.is_leader_down() => {
                since + self.lease()
            }
            ElectionTimer::SinceLeaderMessage(since) => {
                since + self.lease() + LEASES_APART.min(self.timing.heartbeat())
            }
            ElectionTimer::SinceElection(begun) => {
                self.election_ends(begun).max(self.round.last_running)
            }
        };
        let own_rank = (self.disk.last_log_id, Reverse(self.me));
        // A voter that is down does not count, although its last answer is still recent.
        let voters_before = self.reachable_voters().filter(|(voter, status)| {
            (status.last_log_id, Reverse(*voter)) > own_rank
                && !self.is_down(*voter)
                && !status.slow_disk
                && !status.stuck
        });
        let voters_before = u32::try_from(voters_before.count()).unwrap_or(u32::MAX);
        let commit_time = self.commit_time().max(self.round.commit_time);
        let turn_length = TURN.saturating_add(commit_time.saturating_mul(2));
        first_turn.saturating_add(turn_length.saturating_mul(voters_before))
    }
}
