//! When this node may campaign, and for how long it may lead. These stand in for the pre-vote and
//! the check-quorum that openraft lacks.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::Leadership;
use epoch_proto::raft::PingResponse;

use super::{DEFER_FOR, Liveness, LivenessState, SILENCE_AFTER, recently};
use crate::raft::clocks::ClockAgreement;
use crate::raft::rollback_detection::RollbackDetector;

/// One leadership of this node.
#[derive(Debug)]
pub(super) struct OwnLeadership {
    leadership: Leadership,
    pub(super) begun: Duration,
    /// For each voter, the send time of the latest message that it has acknowledged.
    pub(super) acknowledged: BTreeMap<NodeId, Duration>,
    silent: bool,
}

impl Liveness {
    /// Whether this node may campaign. Stands in for pre-vote: a quorum, this node included, must
    /// be reachable, past its quiet second and without a leader. Any other campaign would fail, and
    /// its higher term would depose the leader as soon as the two can talk.
    ///
    /// A node does not campaign in its quiet second, with a clock that is off, or when it is lost.
    /// If it does not know the time, it could issue no epoch, so it first defers to voters that do.
    pub(crate) fn may_campaign(&self) -> bool {
        let mut inner = self.lock();
        let (now, time) = inner.time();
        let defers = time.known.is_none()
            && now.boot < inner.defers_since + DEFER_FOR
            && inner.able_voters(&self.detector).any(|it| it.knows_time);
        let is_leaderless = |node| {
            let mut voters = inner.able_voters(&self.detector);
            voters.any(|voter| voter.node == node && !voter.has_leader && !voter.quiet)
        };
        now.boot >= inner.quiet_until
            && time.agreement != ClockAgreement::Off
            && !defers
            && !self.detector.is_self_lost()
            && inner.is_quorum(is_leaderless)
    }

    /// How many reachable voters have a lower id, and so campaign before this node. One that is
    /// down does not count, although its last answer is still recent.
    pub(crate) fn lower_candidates(&self) -> usize {
        let inner = self.lock();
        let voters = inner.able_voters(&self.detector);
        let lower = voters.filter(|voter| voter.node < inner.me);
        lower.filter(|voter| !inner.is_down(voter.node)).count()
    }

    /// Whether this node should initialize the cluster's log: no peer has a log, and no peer with a
    /// lower id is reachable. If two nodes do it at once, that is safe but costs an election.
    pub(crate) fn may_initialize(&self) -> bool {
        let inner = self.lock();
        !inner.answers.values().any(|(_, peer)| peer.initialized)
            && !inner.answers_since(recently()).any(|it| it.node < inner.me)
    }

    /// Whether this node may send anything under its own `leadership`. The first call for a
    /// leadership starts tracking it. Once it is silenced, a leadership stays silent.
    pub(crate) fn may_lead(&self, leadership: Leadership) -> bool {
        let mut inner = self.lock();
        let reading = inner.read_clocks();
        let now = reading.boot;
        if now < inner.quiet_until || self.detector.is_self_lost() {
            return false;
        }
        let time = inner.time_at(reading);
        let begun = match &inner.leading {
            Some(own) if own.leadership == leadership && !own.silent => own.begun,
            Some(own) if own.leadership >= leadership => return false,
            Some(_) | None => {
                inner.leading = Some(OwnLeadership {
                    leadership,
                    begun: now,
                    acknowledged: BTreeMap::new(),
                    silent: false,
                });
                now
            }
        };
        let since = now.saturating_sub(SILENCE_AFTER);
        let acknowledged = |voter| inner.has_acknowledged(leadership, voter, since);
        let has_lost_quorum = begun < since && !inner.is_quorum(acknowledged);
        let should_yield = time.known.is_none()
            && begun + inner.leads_for <= now
            && inner.able_voters(&self.detector).any(|it| it.knows_time);
        let why = if has_lost_quorum {
            "no quorum has acknowledged it recently"
        } else if time.agreement == ClockAgreement::Off {
            "its clock is off"
        } else if should_yield {
            inner.leads_for *= 2;
            "it does not know the time, and another node does"
        } else {
            return true;
        };
        tracing::warn!(
            term = leadership.term,
            "this leader gives up its leadership: {why}"
        );
        if let Some(leading) = &mut inner.leading {
            leading.silent = true;
        }
        inner.defers_since = now;
        false
    }

    /// Records that a voter has acknowledged a message sent under `leadership` at `sent`.
    pub(crate) fn acknowledged(&self, leadership: Leadership, voter: NodeId, sent: Duration) {
        if let Some(leading) = &mut self.lock().leading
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
        self.lock().has_acknowledged(leadership, node, since)
    }
}

impl LivenessState {
    /// The latest answers of the other voters that are reachable and not lost.
    fn able_voters(&self, detector: &RollbackDetector) -> impl Iterator<Item = &PingResponse> {
        let answers = self.answers_since(recently());
        answers.filter(|peer| self.voters.contains(peer.node) && !detector.is_lost(peer.node))
    }

    fn has_acknowledged(&self, leadership: Leadership, node: NodeId, since: Duration) -> bool {
        self.leading.as_ref().is_some_and(|own| {
            own.leadership == leadership && own.acknowledged.get(&node) >= Some(&since)
        })
    }

    /// Whether this node and the voters for which `counts` is true form a majority.
    fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.voters
            .has_majority(|voter| voter == self.me || counts(voter))
    }
}
