//! Tracks the leader's lease at a follower.
//!
//! Invariant: for the length of the lease after a leader's last message, this node votes for no
//! other candidate, unless that leader resigns. Otherwise one node with a bad link could depose a
//! healthy leader.
//!
//! The lease serves availability only. No guarantee relies on it, because every leadership check
//! needs a quorum. So it is safe to shorten the lease when the leader is found down.

use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::Leadership;

use super::Protocol;
use super::election::ElectionTimer;
use crate::timing::{LEADER_LIVE_FOR, LEADER_NAMED_FOR};

impl Protocol {
    /// Records a message from `leadership`. Call it only if this node has no higher vote.
    pub(crate) fn on_leader_message(&mut self, leadership: Leadership) {
        if self.resigned >= Some(leadership) || self.followed > Some(leadership) {
            return;
        }
        self.give_up_if_superseded(leadership);
        self.election_timer = ElectionTimer::SinceLeaderMessage(self.now.boot);
        self.followed = Some(leadership);
        self.campaigns = 0;
        self.defers_since = self.now.boot;
    }

    /// Handles a leader's announcement that it has stepped down. Its messages no longer count, and
    /// its successor campaigns. Returns false if this node knows a later leadership.
    pub(crate) fn on_resignation(&mut self, ended: Leadership) -> bool {
        let is_current = self.followed.max(self.voted) <= Some(ended);
        if is_current {
            self.resigned = Some(ended);
            self.election_timer = ElectionTimer::SinceElection(self.now.boot);
        }
        is_current
    }

    /// Whether this node leads, or has just accepted a leader's message.
    pub(crate) fn has_leader(&mut self) -> bool {
        self.leads() || self.leader_message_within(LEADER_LIVE_FOR)
    }

    /// Returns the leader that this node follows, as long as callers may still be directed to that
    /// leader. Returns `None` if this node's disk has lost data, even if the node accepted a leader's
    /// message before it learned of the loss.
    pub(crate) fn named_leader(&self) -> Option<NodeId> {
        let is_lost = self.rollback.own_loss().is_some();
        let is_named = !is_lost && self.leader_message_within(LEADER_NAMED_FOR);
        self.followed.filter(|_| is_named).map(|leader| leader.node)
    }

    /// Whether this node must refuse `candidate` its vote: either this node leads, or the lease of a
    /// leader other than `candidate` has not expired yet.
    pub(crate) fn lease_blocks(&mut self, candidate: NodeId) -> bool {
        let is_leader = self.followed.is_some_and(|leader| leader.node == candidate);
        self.leads() || !is_leader && self.leader_message_within(self.lease())
    }

    /// The length of the lease. It includes a round trip, because a lost packet delays a heartbeat
    /// by that much.
    pub(super) fn lease(&self) -> Duration {
        match self.is_leader_down() {
            true => LEADER_LIVE_FOR,
            false => self.timing.lease() + self.round_trip(),
        }
    }

    pub(super) fn is_leader_down(&self) -> bool {
        self.followed
            .is_some_and(|leader| self.is_down(leader.node))
    }

    /// Whether `peer` was found down after the last message of a leader.
    pub(super) fn is_down(&self, peer: NodeId) -> bool {
        let times = self.found_down.get(&peer).zip(self.last_leader_message());
        times.is_some_and(|(found_down, last_message)| *found_down > last_message)
    }

    fn leader_message_within(&self, time: Duration) -> bool {
        let last = self.last_leader_message();
        last.is_some_and(|at| self.since(at) < time)
    }

    fn last_leader_message(&self) -> Option<Duration> {
        match self.election_timer {
            ElectionTimer::SinceLeaderMessage(since) => Some(since),
            ElectionTimer::Initial | ElectionTimer::SinceElection(_) => None,
        }
    }
}
