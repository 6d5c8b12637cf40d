//! The cluster as this node sees it: term, leader and members, read from openraft's metrics.
//!
//! A view proves no leadership: a deposed leader still sees itself as leading, and the members may
//! be uncommitted. A read needs [`Consensus::check_leadership`].

use std::collections::BTreeMap;

use epoch_core::NodeId;
use epochd_machine::Leadership;
use openraft::ServerState;
use openraft::error::Fatal;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;

use crate::Consensus;
use crate::protocol::voters::Voters;
use crate::types::{self, Addresses, Member, RaftMetrics};

/// The cluster as this node sees it at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterView {
    /// The Raft term.
    pub term: u64,
    /// The vote on this node's disk.
    pub voted: Leadership,
    /// This node's own leadership, won in an election.
    pub leading: Option<Leadership>,
    /// The leader, as long as this node keeps receiving its messages.
    pub leader: Option<NodeId>,
    /// The last applied log index.
    pub applied: u64,
    /// The voters and learners, with the addresses that they use now. Until the log has its first
    /// entry, these are the nodes of the bootstrap file.
    pub members: BTreeMap<NodeId, Member>,
    /// The members that vote.
    pub voters: Voters,
    /// The log index of the membership.
    pub membership: u64,
    /// Why openraft has failed, if it has. A requested stop is no failure.
    pub fatal: Option<String>,
}

impl Consensus {
    /// Waits until the view has the log's members. Right after the start, the view has the members
    /// of the bootstrap file instead.
    pub async fn view_loaded(&self) {
        // openraft publishes its first metrics before it handles a request, so any request will do.
        // Ignore an error: if openraft has failed, the node fails too.
        drop(self.raft.with_raft_state(|_state| ()).await);
    }

    /// The current view of the cluster.
    pub fn view_now(&self) -> ClusterView {
        let metrics = self.raft.metrics();
        let metrics = &metrics.borrow();
        let membership = &metrics.membership_config;
        let mut voters = Voters::new(membership.membership().get_joint_config().clone());
        let mut nodes: Vec<_> = membership.nodes().collect();
        if nodes.is_empty() {
            voters = self.bootstrap.nodes.keys().copied().collect();
            nodes.extend(&self.bootstrap.nodes);
        }
        let members = nodes.into_iter().map(|(id, addresses)| {
            let addresses = self.peers.directory.lock().locate(*id, addresses);
            let voter = voters.contains(*id);
            (*id, Member { addresses, voter })
        });
        let failure = metrics.running_state.as_ref().err();
        let failure = failure.filter(|fatal| **fatal != Fatal::Stopped);
        ClusterView {
            term: metrics.current_term,
            voted: types::leadership(metrics.vote.leader_id()),
            leading: own_leadership(metrics),
            leader: self.named_leader(metrics),
            applied: metrics.last_applied.map_or(0, |id| id.index),
            members: members.collect(),
            voters,
            membership: membership.log_id().map_or(0, |id| id.index),
            fatal: failure.map(ToString::to_string),
        }
    }

    /// The members without this node.
    pub fn other_members(&self) -> BTreeMap<NodeId, Member> {
        let mut members = self.view_now().members;
        members.remove(&self.identity.me);
        members
    }

    /// Subscribes to changes of the view.
    pub fn changes(&self) -> ViewChanges {
        ViewChanges(self.raft.server_metrics())
    }

    /// This node's own leadership.
    pub fn leading(&self) -> Option<Leadership> {
        own_leadership(&self.raft.metrics().borrow())
    }

    /// Returns the leader and its addresses, as long as this node keeps receiving the leader's
    /// messages.
    pub fn leader(&self) -> Option<(NodeId, Addresses)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let leader = self.named_leader(&metrics)?;
        let node = metrics.membership_config.membership().get_node(&leader)?;
        Some((leader, self.peers.directory.lock().locate(leader, node)))
    }

    fn named_leader(&self, metrics: &RaftMetrics) -> Option<NodeId> {
        // Prefer the protocol's knowledge, because openraft does not update its metrics during a
        // flush.
        let followed = self.protocol().named_leader();
        followed.or(own_leadership(metrics).map(|own| own.node))
    }
}

/// Signals that the vote, the leader or the members in the [`ClusterView`] may have changed.
/// Entries do not cause a signal. A signal may come just before the view shows the change, so
/// callers must also poll.
#[derive(Debug)]
pub struct ViewChanges(watch::Receiver<RaftServerMetrics<NodeId, Addresses>>);

impl ViewChanges {
    /// Waits for a change. Returns at once if something has changed since the last call.
    pub async fn wait(&mut self) {
        if self.0.changed().await.is_err() {
            // openraft has stopped. Its last metrics say so, and they never change again.
            std::future::pending::<()>().await;
        }
    }
}

/// Returns this node's own leadership, won in an election.
pub(crate) fn own_leadership(metrics: &RaftMetrics) -> Option<Leadership> {
    let id = metrics.vote.leader_id();
    let leads = metrics.state == ServerState::Leader
        && metrics.vote.is_committed()
        && id.node_id == metrics.id;
    leads.then(|| types::leadership(id))
}
