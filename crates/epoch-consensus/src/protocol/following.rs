//! For how long this node keeps a leader.
//!
//! No promise rests on a leader's lease: it only protects a live leader from needless elections.

use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::Leadership;

use super::Protocol;
use super::election::Vacancy;
use crate::timing::{LEADER_LIVE, LEADER_NAMED};

impl Protocol {
    /// A message of `leadership` has arrived, and this node has no higher vote.
    pub(crate) fn on_leader_message(&mut self, leadership: Leadership) {
        if self.resigned >= Some(leadership) || self.followed > Some(leadership) {
            return;
        }
        self.end_own_before(leadership);
        self.vacancy = Vacancy::Silence(self.now.boot);
        self.followed = Some(leadership);
        self.campaigns = 0;
        self.defers_since = self.now.boot;
    }

    /// A leader has announced that it stepped down: its messages no longer count, and its successor
    /// campaigns. Returns false if this node knows a later leadership.
    pub(crate) fn on_resignation(&mut self, ended: Leadership) -> bool {
        let is_current = self.followed.max(self.voted) <= Some(ended);
        if is_current {
            self.resigned = Some(ended);
            self.vacancy = Vacancy::Election(self.now.boot);
        }
        is_current
    }

    /// Whether this node leads, or has just accepted a leader's message.
    pub(crate) fn has_leader(&mut self) -> bool {
        self.leads() || self.leader_message_within(LEADER_LIVE)
    }

    /// The leader that this node follows, while callers may still be directed to it. A lost node
    /// follows none, though it may have accepted a message before it learned of its loss.
    pub(crate) fn named_leader(&self) -> Option<NodeId> {
        let is_lost = self.rollback.own_loss().is_some();
        let is_named = !is_lost && self.leader_message_within(LEADER_NAMED);
        self.followed.filter(|_| is_named).map(|it| it.node)
    }

    /// Whether this node has a leader whose lease keeps `candidate` from its vote.
    pub(crate) fn keeps_leader_against(&mut self, candidate: NodeId) -> bool {
        let is_leader = self.followed.is_some_and(|it| it.node == candidate);
        self.leads() || !is_leader && self.leader_message_within(self.lease())
    }

    /// The leader's lease. A lost packet delays its messages by a round trip.
    pub(super) fn lease(&self) -> Duration {
        match self.is_leader_down() {
            true => LEADER_LIVE,
            false => self.timing.lease() + self.round_trip(),
        }
    }

    pub(super) fn is_leader_down(&self) -> bool {
        self.followed.is_some_and(|it| self.is_down(it.node))
    }

    /// Whether `peer` was found down after the last message of a leader.
    pub(super) fn is_down(&self, peer: NodeId) -> bool {
        let times = self.found_down.get(&peer).zip(self.last_leader_message());
        times.is_some_and(|(found, heard)| *found > heard)
    }

    fn leader_message_within(&self, time: Duration) -> bool {
        let last = self.last_leader_message();
        last.is_some_and(|at| self.since(at) < time)
    }

    fn last_leader_message(&self) -> Option<Duration> {
        match self.vacancy {
            Vacancy::Silence(since) => Some(since),
            Vacancy::Start | Vacancy::Election(_) => None,
        }
    }
}
