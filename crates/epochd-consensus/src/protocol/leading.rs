//! Decides when this node's leadership ends.
//!
//! Invariant: once no quorum has acknowledged a message sent within [`SILENCE_AFTER`], the
//! leadership is *silent* for good. The node sends nothing more under it, and counts no late
//! answer.
//!
//! In plain Raft a deposed leader may keep sending, because a quorum remembers the higher term. A
//! voter whose disk was rolled back has forgotten it. It would acknowledge the old leader, and two
//! leaders could issue the same epoch. That voter's quiet second is longer than [`SILENCE_AFTER`],
//! so the old leader is silent first. The time counts from the send, because an answer can be
//! delayed across a rollback.
//!
//! A leader also gives up if its clock is off, or if it does not know the time and another voter
//! does.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::Leadership;

use super::Protocol;
use super::clocks::ClockAgreement;
use super::election::ElectionTimer;
use crate::plant;
use crate::timing::SILENCE_AFTER;

/// One leadership of this node.
#[derive(Debug)]
pub(super) struct OwnLeadership {
    leadership: Leadership,
    /// When the oldest of the winning votes was requested. The votes count as the leadership's
    /// first acknowledgements.
    begun: Duration,
    /// For each voter, the send time of the latest message that it has acknowledged.
    acknowledged: BTreeMap<NodeId, Duration>,
    silent: bool,
}

impl Protocol {
    /// Records that this node has won an election, with votes that it requested at `begun` or
    /// later.
    pub(super) fn begin_leading(&mut self, leadership: Leadership, begun: Duration) {
        self.leading = Some(OwnLeadership {
            leadership,
            begun,
            acknowledged: BTreeMap::new(),
            silent: false,
        });
        self.stuck.begin_leadership();
        self.election_timer = ElectionTimer::SinceElection(self.now.boot);
        self.campaigns = 0;
    }

    /// Whether this node has won `leadership`, or a later one. That leadership may have ended
    /// since.
    pub(crate) fn has_won(&self, leadership: Leadership) -> bool {
        self.leading.as_ref().map(|own| own.leadership) >= Some(leadership)
    }

    pub(super) fn leads(&mut self) -> bool {
        let own = self.leading.as_ref().map(|own| own.leadership);
        own.is_some_and(|own| self.may_lead(own))
    }

    /// Whether this node may send anything under its own `leadership`, and count the answers. If a
    /// reason to give up has arisen, this call silences the leadership.
    pub(crate) fn may_lead(&mut self, leadership: Leadership) -> bool {
        if self.is_quiet() || self.rollback.own_loss().is_some() {
            return false;
        }
        if !self.has_won(leadership) {
            // A single voter wins without a vote request, so `on_vote` was not called. Begin the
            // leadership here instead.
            self.begin_leading(leadership, self.now.boot);
        }
        let begun = match &self.leading {
            Some(own) if own.leadership == leadership && !own.silent => own.begun,
            Some(_) | None => return false,
        };
        let now = self.now.boot;
        let time = self.time();
        let since = now.saturating_sub(SILENCE_AFTER);
        let acknowledged = |voter| self.has_acknowledged(leadership, voter, since);
        let has_lost_quorum = begun < since && !self.is_quorum(acknowledged);
        let has_lost_quorum = plant!(NoSilence, has_lost_quorum => false);
        let should_yield =
            time.known.is_none() && begun + self.yields_after <= now && self.another_knows_time();
        let why = if has_lost_quorum {
            "no quorum has acknowledged it recently"
        } else if time.agreement == ClockAgreement::Off {
            "its clock is off"
        } else if should_yield {
            self.yields_after *= 2;
            "it does not know the time, and another node does"
        } else {
            return true;
        };
        tracing::warn!(
            term = leadership.term,
            "this leader gives up its leadership: {why}"
        );
        self.give_up(leadership);
        false
    }

    /// Silences this node's own `leadership`.
    pub(crate) fn give_up(&mut self, leadership: Leadership) {
        if let Some(own) = &mut self.leading
            && own.leadership == leadership
            && !own.silent
        {
            own.silent = true;
            self.election_timer = ElectionTimer::SinceElection(self.now.boot);
            self.defers_since = self.now.boot;
            self.record_leadership_end();
        }
    }

    /// Silences this node's own leadership if `later` supersedes it.
    pub(super) fn give_up_if_superseded(&mut self, later: Leadership) {
        let own = self.leading.as_ref().map(|own| own.leadership);
        if let Some(own) = own.filter(|own| *own < later) {
            self.give_up(own);
        }
    }

    /// Records that a voter has acknowledged a message sent under `leadership` at `sent`.
    pub(crate) fn on_acknowledged(
        &mut self,
        leadership: Leadership,
        voter: NodeId,
        sent: Duration,
    ) {
        if let Some(leading) = &mut self.leading
            && leading.leadership == leadership
        {
            let latest = leading.acknowledged.entry(voter).or_insert(sent);
            *latest = (*latest).max(sent);
        }
    }

    /// Whether a node has acknowledged a message sent under `leadership` at `since` or later.
    pub(crate) fn has_acknowledged(
        &self,
        leadership: Leadership,
        node: NodeId,
        since: Duration,
    ) -> bool {
        self.leading.as_ref().is_some_and(|own| {
            own.leadership == leadership && own.acknowledged.get(&node) >= Some(&since)
        })
    }
}
