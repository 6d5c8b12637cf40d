//! Tracks which voters cannot reach each other.
//!
//! Replication uses only the leader's links. A broken link between two followers goes unnoticed
//! until the leader stops, and then they may be unable to elect a new one. So each answer to a ping
//! names the voters that its sender does not reach.
//!
//! Invariant: a process reports itself as not ready because of a missing link only after its start,
//! until it has first had contact with the other voters. Otherwise one node's firewall could make all
//! followers unready, and so take them out of their load balancer.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::NodeId;
use epoch_proto::raft::{PingResponse, Unreached};

use super::Protocol;
use crate::timing::LINK_DOWN_AFTER;

#[derive(Debug, Default)]
pub(super) struct Links {
    /// The voters that each peer does not reach, from its last answer.
    reported: BTreeMap<NodeId, Unreached>,
    /// Whether this process has at some time been a caught-up voter with links to all other running
    /// voters.
    were_complete: bool,
}

impl Links {
    pub(super) fn record(&mut self, answer: &PingResponse) {
        let unreached = answer.unreached.clone().unwrap_or_default();
        self.reported.insert(answer.node, unreached);
    }
}

impl Protocol {
    /// Returns the other voters that do not answer this node, or are lost.
    pub(crate) fn unreached(&self) -> Unreached {
        let voters = self.other_voters().filter(|voter| !self.reaches(*voter));
        Unreached {
            voters: voters.collect(),
        }
    }

    /// The voters that `peer` does not reach. `None` if the peer does not answer.
    pub(crate) fn unreached_by(&self, peer: NodeId) -> Option<&[NodeId]> {
        let reported = self.links.reported.get(&peer)?;
        self.reaches(peer).then_some(&reported.voters)
    }

    /// Returns a running voter with which this process has not had contact in both directions yet,
    /// if there is one.
    pub(crate) fn awaited_link(&mut self) -> Option<NodeId> {
        self.links.were_complete |= self.leads();
        if self.links.were_complete {
            return None;
        }
        let leader = self.followed?.node;
        let has_link = |from, to| Some(!self.unreached_by(from)?.contains(&to));
        let awaited = self.other_voters().find(|voter| {
            if self.reaches(*voter) {
                has_link(*voter, self.me) == Some(false) && has_link(leader, *voter) != Some(false)
            } else {
                *voter == leader || has_link(leader, *voter) == Some(true)
            }
        });
        self.links.were_complete =
            awaited.is_none() && self.voters.contains(self.me) && self.is_caught_up();
        awaited
    }

    fn reaches(&self, peer: NodeId) -> bool {
        self.answered_since(peer, self.now.boot.saturating_sub(LINK_DOWN_AFTER))
    }

    fn other_voters(&self) -> impl Iterator<Item = NodeId> {
        let all: BTreeSet<_> = self.voters.sets().iter().flatten().copied().collect();
        all.into_iter().filter(|voter| *voter != self.me)
    }
}
