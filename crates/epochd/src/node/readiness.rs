//! Whether an acquire through this node would succeed now: what load balancers and operators are told, and
//! what the acquire itself goes by.

use std::time::Duration;

use epoch_core::{NodeId, Reason};

use super::Node;
use super::time::real_ms;
use crate::clock;
use crate::raft::Unfit;

/// A node that has answered no ping for so long is taken for out of reach. Pings go out ten times a second:
/// a busy node misses some, and readiness is not to change with that.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

/// Why an acquire through a node would fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unready {
    /// It serves nobody for a second.
    #[error("this node has just started, or its clock has jumped")]
    Quiet,
    /// It has no say any more.
    #[error("this node's disk was wiped or rolled back")]
    Lost,
    /// Nobody leads, as far as it knows.
    #[error("no leader is known")]
    NoLeader,
    /// Nobody can be elected.
    #[error("no leader can be elected, because a majority of the voters is down or out of reach")]
    NoMajority,
    /// It cannot pass calls on.
    #[error("the leader, node {0}, does not answer this node")]
    Unreachable(NodeId),
    /// Certificates say when they were issued.
    #[error("the leader does not know the time: no majority of the clocks agrees")]
    TimeUnknown,
    /// No epoch is given until real time has caught up.
    #[error("the cluster's time is far ahead of real time")]
    TimeAhead,
    /// A grant would be of no use.
    #[error(
        "no node that can be reached has a key that signs certificates: start those that have one, or wait \
         until a new key is old enough (epochctl key list)"
    )]
    NobodySigns,
}

impl Unready {
    /// As which the acquire would be refused.
    pub(crate) fn reason(self) -> Reason {
        match self {
            Self::Quiet | Self::Lost | Self::NoLeader | Self::NoMajority => Reason::NoLeader,
            Self::Unreachable(_) | Self::NobodySigns => Reason::NoQuorum,
            Self::TimeUnknown => Reason::ClockUntrusted,
            Self::TimeAhead => Reason::ClockPoisoned,
        }
    }
}

impl Node {
    /// Whether an acquire through this node would succeed now, as far as it can tell without asking anybody.
    pub(crate) fn readiness(&self) -> Result<(), Unready> {
        let leader = self.leader()?;
        let contact = self.consensus.contact();
        let time = contact.time();
        if leader != self.id {
            let answered = clock::boot().saturating_sub(ANSWERED_WITHIN);
            match contact.could_lead(leader, answered) {
                Ok(()) => {}
                Err(Unfit::Clock) => return Err(Unready::TimeUnknown),
                Err(Unfit::Silent | Unfit::Quiet | Unfit::Lost) => {
                    return Err(Unready::Unreachable(leader));
                }
            }
        } else if time.known.is_none() {
            return Err(Unready::TimeUnknown);
        }
        if real_ms(&time).is_some_and(|real_ms| self.state.read().is_poisoned(real_ms)) {
            return Err(Unready::TimeAhead);
        }
        self.somebody_signs()
    }

    /// Who answers calls that arrive here: this node, once it serves as the leader, or the leader that it
    /// hears from.
    pub(crate) fn leader(&self) -> Result<NodeId, Unready> {
        let contact = self.consensus.contact();
        if contact.quiet_left().is_some() {
            return Err(Unready::Quiet);
        }
        if contact.own_loss().is_some() {
            return Err(Unready::Lost);
        }
        if self.serving().is_some() {
            return Ok(self.id);
        }
        let leader = self.consensus.leader().map(|(leader, _)| leader);
        leader
            .filter(|leader| *leader != self.id)
            .ok_or_else(|| self.why_no_leader())
    }

    /// Why this node knows no leader.
    pub(crate) fn why_no_leader(&self) -> Unready {
        let contact = self.consensus.contact();
        if contact.quiet_left().is_some() {
            Unready::Quiet
        } else if contact.own_loss().is_some() {
            Unready::Lost
        } else if contact.hears_quorum() {
            Unready::NoLeader
        } else {
            Unready::NoMajority
        }
    }

    /// Whether this node, or one that it can reach, has a key that signs certificates now.
    pub(crate) fn somebody_signs(&self) -> Result<(), Unready> {
        if self.keys.signer(&self.state.read()).is_some() {
            return Ok(());
        }
        let answered = clock::boot().saturating_sub(ANSWERED_WITHIN);
        let signs = self.consensus.contact().a_peer_signs(answered);
        signs.then_some(()).ok_or(Unready::NobodySigns)
    }
}
