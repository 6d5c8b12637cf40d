//! The leader records the addresses of the nodes that `epochd move` has moved.
//!
//! Invariant: the membership never gives one address to two nodes. Nodes that swap addresses are
//! recorded in one entry, once both are running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::NodeId;
use epochd_consensus::{Addresses, Member, clock};
use epochd_net::addresses::check_free;

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// On the leader, records each node's move once the node has been reached at its new peer address.
/// Never returns.
pub(crate) async fn run(node: Arc<Node>) {
    loop {
        clock::next_tick(CHECK_INTERVAL).await;
        if node.serving().is_some() && !node.consensus.proven_moves().is_empty() {
            let _exclusive = node.members.lock().await;
            node.record_moves().await;
        }
    }
}

impl Node {
    /// Records the moves that are due. The caller holds the lock on [`Node::members`].
    pub async fn record_moves(&self) {
        let view = self.consensus.view_now();
        if view.applied < view.membership {
            return;
        }
        let members = self.state.read().members();
        let moves = without_conflicts(self.consensus.proven_moves(), &members);
        if moves.is_empty() {
            return;
        }
        if let Err(error) = self.consensus.set_addresses(&view, moves.clone()).await {
            return tracing::debug!(%error, "the moves are not recorded yet");
        }
        for (member, addresses) in moves {
            tracing::info!(node = self.id, member, %addresses, "a move is recorded");
        }
    }
}

/// Keeps only the moves that can be made together: those of members whose new addresses no other
/// member would have afterwards.
fn without_conflicts(
    mut moves: BTreeMap<NodeId, Addresses>,
    members: &BTreeMap<NodeId, Member>,
) -> BTreeMap<NodeId, Addresses> {
    moves.retain(|node, _| members.contains_key(node));
    loop {
        let recorded = members.iter();
        let recorded = recorded.map(|(id, member)| (*id, member.addresses.clone()));
        let mut after: BTreeMap<_, _> = recorded.into_iter().collect();
        after.extend(moves.clone());
        let before = moves.len();
        moves.retain(|node, addresses| check_free(*node, addresses, &after).is_ok());
        if moves.len() == before {
            return moves;
        }
    }
}
