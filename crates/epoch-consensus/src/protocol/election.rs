//! When this node campaigns.
//!
//! Without a leader, openraft waits a random time so that candidates do not collide. Here voters
//! take turns by id instead, which ends most elections before the shortest such wait. If that elects
//! nobody, openraft's time-outs follow.

use std::time::Duration;

use epoch_core::NodeId;

use super::Protocol;
use super::clocks::ClockAgreement;
use crate::timing::{ASK_INTERVAL, DEFER_FOR, LEADER_LIVE, PING_INTERVAL, TURN};

/// The time from which this node's election timer counts, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Vacancy {
    /// This process has followed no leader yet. Counts from the end of its quiet second.
    Start(Duration),
    /// Counts from the leader's last message.
    Silence(Duration),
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
    /// Its turn is over, and openraft's time-outs apply.
    AfterTimeout,
}

impl Protocol {
    /// Decides about a campaign, and says when to call again. A node has one turn in each vacancy.
    pub(crate) fn campaign(&mut self) -> (Campaign, Duration) {
        let (now, turn) = (self.now.boot, self.turn());
        let pause = match now < turn {
            true => PING_INTERVAL.min(turn - now),
            false => PING_INTERVAL,
        };
        let has_turn = self.turn_used != self.vacancy();
        let is_turn = has_turn && (turn..turn + self.timing.lease()).contains(&now);
        match (is_turn, now >= turn && self.may_campaign()) {
            (true, true) => {
                self.turn_used = self.vacancy();
                (Campaign::Begin, pause)
            }
            (true, false) => (Campaign::AskPeers, ASK_INTERVAL),
            (false, true) => (Campaign::AfterTimeout, pause),
            (false, false) => (Campaign::Wait, pause),
        }
    }

    /// This node has voted for another. Its own campaign would depose that candidate before the
    /// first heartbeat arrives, so it skips its turn.
    pub(crate) fn on_vote_granted(&mut self) {
        self.turn_used = self.vacancy();
    }

    /// Whether this node may campaign. A quorum, this node included, must be reachable, past its
    /// quiet second and without a leader. Any other campaign would fail, and its higher term would
    /// depose the leader as soon as the two can talk.
    ///
    /// A node does not campaign in its quiet second, with a clock that is off, or when it is lost.
    /// If it does not know the time, it could issue no epoch, so it first defers to voters that do.
    pub(crate) fn may_campaign(&mut self) -> bool {
        let time = self.time();
        let defers = time.known.is_none()
            && self.now.boot < self.defers_since + DEFER_FOR
            && self.another_knows_time();
        let is_leaderless = |node| {
            let mut voters = self.able_voters();
            voters.any(|(voter, status)| voter == node && !status.has_leader && !status.quiet)
        };
        !self.is_quiet()
            && time.agreement != ClockAgreement::Off
            && !defers
            && self.rollback.own_loss().is_none()
            && self.is_quorum(is_leaderless)
    }

    /// Whether this node should initialize the cluster's log: no peer has a log, and no peer with a
    /// lower id is reachable. If two nodes do it at once, that is safe but costs an election.
    pub(crate) fn may_initialize(&self) -> bool {
        let mut peers = self.peers.iter();
        !peers.any(|(peer, it)| it.initialized || *peer < self.me && it.arrived >= self.recently())
    }

    /// Whether the last leader was found down, and has been silent for [`LEADER_LIVE`].
    pub(crate) fn is_leader_dead(&self) -> bool {
        self.is_leader_down() && !self.has_leader()
    }

    /// When this node's turn begins.
    fn turn(&self) -> Duration {
        let first = match self.vacancy() {
            None => return Duration::ZERO,
            Some(Vacancy::Start(quiet_until)) => quiet_until,
            Some(Vacancy::Silence(since)) if self.is_leader_down() => since + LEADER_LIVE,
            // Another voter may have received the leader's last message up to one heartbeat later.
            Some(Vacancy::Silence(since)) => since + self.timing.lease() + self.timing.heartbeat(),
        };
        // A voter that is down does not count, although its last answer is still recent.
        let voters = self.able_voters();
        let before = voters.filter(|(voter, _)| *voter < self.me && !self.is_down(*voter));
        first + TURN.saturating_mul(u32::try_from(before.count()).unwrap_or(u32::MAX))
    }

    /// `None` if the last leader has resigned, and so named its successor.
    fn vacancy(&self) -> Option<Vacancy> {
        match self.followed {
            Some(_) => self.last_leader_message.map(Vacancy::Silence),
            None => Some(Vacancy::Start(self.quiet_until)),
        }
    }

    fn is_leader_down(&self) -> bool {
        self.followed.is_some_and(|leader| self.is_down(leader))
    }

    /// Whether `peer` was found down after the last message of a leader.
    fn is_down(&self, peer: NodeId) -> bool {
        let times = self.found_down.get(&peer).zip(self.last_leader_message);
        times.is_some_and(|(found, heard)| *found > heard)
    }
}
