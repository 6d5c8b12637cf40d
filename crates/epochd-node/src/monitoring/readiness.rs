//! This file decides whether the node is ready. It is ready if an acquire through it would succeed,
//! and it is a voter that has caught up. In a rolling restart, the next node may be stopped once
//! this one is ready. A disruption budget relies on that too. So while only one voter signs, the
//! others are not ready: they cannot take its place.
//!
//! Invariant: a node judges only itself. If it also demanded that its peers are up, one failure
//! would take the survivors out of their load balancer.

use std::time::Duration;

use epoch_core::{NodeId, Reason};
use epoch_proto::health::AWAITS_SIGNING_KEY;
use epochd_consensus::{CannotLead, OutdatedPeer, clock};
use epochd_machine::KeyStatus;

use super::clock_status::real_ms;
use crate::node::Node;

/// A node counts as unreachable after this long without answering a ping. Pings go out ten times a
/// second; a busy node misses some, and readiness must not flap with that.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

/// Why a node is not ready. An acquire through it would fail, unless [`forwards`](Self::forwards)
/// returns true.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum Unready {
    #[error("this node has just started, or its clock has jumped")]
    Quiet,
    #[error("this node's disk was wiped or rolled back")]
    Lost,
    #[error("no leader is known")]
    NoLeader,
    #[error("no leader can be elected, because a majority of the voters is down or out of reach")]
    NoMajority,
    /// No leader can be elected, and this node refuses a member's program.
    #[error(transparent)]
    Outdated(OutdatedPeer),
    /// This node cannot reach the leader, so it cannot forward calls.
    #[error("the leader, node {0}, does not answer this node")]
    Unreachable(NodeId),
    #[error(
        "the leader, node {0}, cannot get its writes or renewals to a majority: check its network"
    )]
    Stuck(NodeId),
    /// The time is unknown, and a certificate needs an issue time.
    #[error("the leader does not know the time: no majority of the clocks agrees")]
    TimeUnknown,
    /// Replicated time is ahead of real time. No epoch is issued until real time has caught up.
    #[error("the cluster's time is far ahead of real time")]
    TimeAhead,
    /// No reachable node can sign, and a grant without a certificate would be useless.
    #[error(
        "no node that can be reached has a key that signs certificates, or each of them is stalled: start \
         or mend those that have one, or wait until a new key is old enough (epochctl key list)"
    )]
    NobodySigns,
    #[error("this node was removed from the cluster: stop it, and delete its folder")]
    Removed,
    #[error("this node has not caught up with the leader: stop no other node yet")]
    Behind,
    #[error(
        "this node and node {0} do not reach each other yet: stop no other node. If this lasts, check \
         their firewalls and name servers"
    )]
    Unlinked(NodeId),
    /// The cluster serves, but this node refuses a member's program.
    #[error(transparent)]
    AwaitsUpgrade(OutdatedPeer),
    #[error(
        "this node is a learner, and has no vote: run epochctl cluster form again, or epochctl \
         member promote {0}"
    )]
    Learner(NodeId),
    #[error("{AWAITS_SIGNING_KEY}")]
    AwaitsKey,
}

impl Unready {
    /// Whether acquires through the node still succeed, although it is not ready.
    pub fn forwards(self) -> bool {
        matches!(
            self,
            Self::Behind
                | Self::Unlinked(_)
                | Self::AwaitsUpgrade(_)
                | Self::Learner(_)
                | Self::AwaitsKey
        )
    }

    /// Returns the reason in the refusal of an acquire, or of `/readyz`.
    pub fn reason(self) -> Reason {
        match self {
            Self::Quiet
            | Self::Lost
            | Self::NoLeader
            | Self::NoMajority
            | Self::Outdated(_)
            | Self::Removed => Reason::NoLeader,
            // Report `NoQuorum`, because such a node cannot be relied on as part of a quorum. With
            // `NotReady`, `/readyz` would answer 412.
            Self::Behind
            | Self::Unlinked(_)
            | Self::AwaitsUpgrade(_)
            | Self::Learner(_)
            | Self::AwaitsKey => Reason::NoQuorum,
            Self::Unreachable(_) | Self::Stuck(_) | Self::NobodySigns => Reason::NoQuorum,
            Self::TimeUnknown => Reason::ClockUntrusted,
            Self::TimeAhead => Reason::ClockPoisoned,
        }
    }
}

impl Node {
    /// Whether this node is ready, judged without contacting a peer.
    pub fn readiness(&self) -> Result<(), Unready> {
        if self.consensus.was_removed() {
            return Err(Unready::Removed);
        }
        let leader = self.leader()?;
        self.check_grants(leader)?;
        if leader != self.id && !self.consensus.is_caught_up(self.id) {
            return Err(Unready::Behind);
        }
        match self.consensus.view_now().members.get(&self.id) {
            Some(member) if member.voter => match self.consensus.awaited_link() {
                Some(voter) => Err(match self.consensus.outdated_member() {
                    Some(peer) => Unready::AwaitsUpgrade(peer),
                    None => Unready::Unlinked(voter),
                }),
                None => self.check_spare_signer(),
            },
            Some(_) => Err(Unready::Learner(self.id)),
            None => Err(Unready::Removed),
        }
    }

    /// Checks that this voter signs, or that two others do. A voter that is down counts, because one
    /// failure must not make the survivors unready.
    fn check_spare_signer(&self) -> Result<(), Unready> {
        let state = self.state.read();
        if self.keys.signer(&state).is_some() {
            return Ok(());
        }
        let mut keys = state.signing_keys();
        keys.retain(|key| !state.has_lost_keys(key.node));
        let members = state.members();
        drop(state);
        let is_other_voter =
            |node| node != self.id && members.get(&node).is_some_and(|member| member.voter);
        // The state shows a lost key only once its node has offered a new one. The node's own report
        // comes earlier, and also if the node cannot store a key.
        let may_sign = |node| {
            let report = self.consensus.key_report(node);
            report.is_none_or(|report| report.signs)
        };
        let signers = keys.iter().filter(|key| {
            key.status == KeyStatus::Signing && is_other_voter(key.node) && may_sign(key.node)
        });
        match signers.count() {
            0 | 1 => Err(Unready::AwaitsKey),
            _ => Ok(()),
        }
    }

    /// Whether an acquire through this node would succeed now.
    fn check_grants(&self, leader: NodeId) -> Result<(), Unready> {
        let time = self.consensus.time();
        if leader != self.id {
            let answered = clock::boot().saturating_sub(ANSWERED_WITHIN);
            match self.consensus.could_lead(leader, answered) {
                Ok(()) | Err(CannotLead::SlowDisk) => {}
                Err(CannotLead::Stuck) => return Err(Unready::Stuck(leader)),
                Err(CannotLead::Clock) => return Err(Unready::TimeUnknown),
                Err(CannotLead::Silent | CannotLead::Quiet | CannotLead::Lost) => {
                    return Err(Unready::Unreachable(leader));
                }
            }
        } else if self.consensus.is_stuck() {
            return Err(Unready::Stuck(leader));
        } else if time.known.is_none() {
            return Err(Unready::TimeUnknown);
        }
        if real_ms(&time).is_some_and(|real_ms| self.state.read().is_poisoned(real_ms)) {
            return Err(Unready::TimeAhead);
        }
        self.check_signer_reachable()
    }

    /// Returns the node that answers calls arriving here: this one if it serves, or else the live
    /// leader.
    pub fn leader(&self) -> Result<NodeId, Unready> {
        self.check_active()?;
        if self.serving().is_some() {
            return Ok(self.id);
        }
        let leader = self.consensus.leader().map(|(leader, _)| leader);
        leader
            .filter(|leader| *leader != self.id)
            .ok_or_else(|| self.why_no_leader())
    }

    /// Why this node knows no leader.
    pub fn why_no_leader(&self) -> Unready {
        match self.check_active() {
            Err(why) => why,
            Ok(()) if self.consensus.reaches_quorum() => Unready::NoLeader,
            Ok(()) => match self.consensus.outdated_member() {
                Some(peer) => Unready::Outdated(peer),
                None => Unready::NoMajority,
            },
        }
    }

    fn check_active(&self) -> Result<(), Unready> {
        if self.consensus.is_quiet() {
            return Err(Unready::Quiet);
        }
        self.consensus
            .own_loss()
            .map_or(Ok(()), |_why| Err(Unready::Lost))
    }

    /// Whether this node, or one that it can reach, could sign a new grant's certificate now.
    pub fn check_signer_reachable(&self) -> Result<(), Unready> {
        let has_key = self.keys.signer(&self.state.read()).is_some();
        if has_key && (self.serving().is_some() || !self.consensus.is_left_behind(self.id)) {
            return Ok(());
        }
        let answered = clock::boot().saturating_sub(ANSWERED_WITHIN);
        let signs = self.consensus.a_peer_signs(answered);
        signs.ok_or(Unready::NobodySigns)
    }
}
