//! When this node campaigns.
//!
//! Voters take turns instead of waiting a random time: the longest log first, and then by id. If a
//! round of turns elects nobody, the next one follows after a time-out that grows.

use std::cmp::Reverse;
use std::time::Duration;

use epoch_machine::Leadership;

use super::Protocol;
use super::clocks::ClockAgreement;
use crate::timing::{
    ASK_INTERVAL, DEFER_FOR, DOUBLINGS_MAX, FLUSH_HANGS_AFTER, LEASES_APART, PAUSE_MIN,
    PING_INTERVAL, TURN,
};

/// For so many of its own turns, a node leaves the log's first entry to the voters before it.
pub(super) const FIRST_ENTRY_LEFT_FOR: u32 = 3;

/// From when this node's election timer counts, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Vacancy {
    /// This process has had no leader yet. Counts from the end of its quiet second.
    Start,
    /// Counts from the leader's last message.
    Silence(Duration),
    /// This node has campaigned or voted, or a leader has stepped down.
    Election(Duration),
}

/// The time-out of the latest election.
///
/// It shrinks when slow flushes are forgotten, on all voters at about the same moment. If their turns
/// shrank with it, they would campaign together and spoil each other's elections, round after round.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Round {
    begun: Duration,
    /// When the time-out was last seen to run. The turns count from then at the earliest.
    last_running: Duration,
    /// The longest commit time while it ran.
    commit_time: Duration,
}

/// What this node does about the leadership now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Campaign {
    /// Nothing: its turn has not come, or it could not win.
    Wait,
    /// It is this node's turn, but the last pings may be too old to show that the others are ready.
    AskPeers,
    /// It campaigns.
    Begin,
}

impl Protocol {
    /// Decides about a campaign, and says when to call again.
    pub(crate) fn campaign(&mut self) -> (Campaign, Duration) {
        self.skip_pause();
        self.watch_round();
        if self.leads() {
            return (Campaign::Wait, PING_INTERVAL);
        }
        let (now, turn) = (self.now.boot, self.turn());
        if now < turn {
            (Campaign::Wait, PING_INTERVAL.min(turn - now))
        } else if self.disk.flushes.is_running() {
            // That may be a vote for another. And a campaign would begin only after it, when there
            // may be a leader.
            (Campaign::Wait, ASK_INTERVAL)
        } else if self.may_campaign() {
            self.on_campaign();
            (Campaign::Begin, PING_INTERVAL)
        } else if self.since(turn) < self.timing.lease() {
            (Campaign::AskPeers, ASK_INTERVAL)
        } else {
            (Campaign::Wait, PING_INTERVAL)
        }
    }

    pub(crate) fn on_campaign(&mut self) {
        self.vacancy = Vacancy::Election(self.now.boot);
        self.campaigns = self.campaigns.saturating_add(1);
    }

    /// This node has voted for another. Its own campaign would depose that candidate before the
    /// first heartbeat arrives, so it skips its turn.
    pub(crate) fn on_vote_granted(&mut self, candidate: Leadership) {
        if self.voted.max(self.followed) < Some(candidate) {
            self.voted = Some(candidate);
            self.vacancy = Vacancy::Election(self.now.boot);
        }
    }

    fn watch_round(&mut self) {
        let Vacancy::Election(begun) = self.vacancy else {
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

    /// While this process was paused, it could not have heard the leader.
    fn skip_pause(&mut self) {
        let last = self.timer_checked.replace(self.now.boot);
        if let (Some(last), Vacancy::Silence(since)) = (last, self.vacancy)
            && self.since(last) > PAUSE_MIN
        {
            self.vacancy = Vacancy::Silence(self.now.boot - last.saturating_sub(since));
        }
    }

    /// Whether this node may campaign. A quorum, this node included, must be reachable, past its
    /// quiet second, without a leader, a longer log or a disk that hangs. Any other campaign would fail,
    /// and its higher term would depose the leader, or spoil the campaign of a node that could win.
    ///
    /// A node does not campaign in its quiet second, with a clock that is off, on a slow disk, just
    /// after it was stuck, or when it is lost.
    /// If it does not know the time, it could issue no epoch, so it first defers to voters that do.
    pub(crate) fn may_campaign(&mut self) -> bool {
        let time = self.time();
        let defers = time.known.is_none()
            && self.now.boot < self.defers_since + DEFER_FOR
            && self.another_knows_time();
        let would_vote = |node| {
            let mut voters = self.able_voters().filter(|(voter, _)| *voter == node);
            voters.any(|(_, it)| {
                let is_free = !it.has_leader && !it.quiet;
                let can_store_a_vote = it.flush < Some(FLUSH_HANGS_AFTER);
                is_free && can_store_a_vote && it.last_log_id <= self.disk.last_log_id
            })
        };
        !self.is_quiet()
            && !self.has_slow_disk()
            && !self.is_stuck()
            && time.agreement != ClockAgreement::Off
            && !defers
            && self.rollback.own_loss().is_none()
            && self.is_quorum(would_vote)
    }

    /// Whether this node should write the log's first entry. No peer may have a later entry. Each
    /// reachable voter must have an empty log and a higher id. That second rule lapses after a few
    /// turns, because a voter with a lower id may be unable to campaign. If two nodes write the entry at
    /// once, that is safe but costs an election.
    pub(crate) fn may_initialize(&self) -> bool {
        let mut voters = self.able_voters();
        let is_first = !voters.any(|(voter, it)| it.last_log_id.is_some() || voter < self.me);
        self.disk.last_log_id.is_none()
            && !self.peers.values().any(|it| it.has_history)
            && (is_first || self.campaigns > FIRST_ENTRY_LEFT_FOR)
    }

    /// When this node's turn begins.
    fn turn(&self) -> Duration {
        let first = match self.vacancy {
            Vacancy::Start => self.quiet_until,
            Vacancy::Silence(since) if self.is_leader_down() => since + self.lease(),
            Vacancy::Silence(since) => {
                since + self.lease() + LEASES_APART.min(self.timing.heartbeat())
            }
            Vacancy::Election(begun) => self.election_ends(begun).max(self.round.last_running),
        };
        let own = (self.disk.last_log_id, Reverse(self.me));
        // A voter that is down does not count, although its last answer is still recent.
        let before = self.able_voters().filter(|(voter, it)| {
            (it.last_log_id, Reverse(*voter)) > own
                && !self.is_down(*voter)
                && !it.slow_disk
                && !it.stuck
        });
        let before = u32::try_from(before.count()).unwrap_or(u32::MAX);
        let commit_time = self.commit_time().max(self.round.commit_time);
        let turn = TURN.saturating_add(commit_time.saturating_mul(2));
        first.saturating_add(turn.saturating_mul(before))
    }
}
