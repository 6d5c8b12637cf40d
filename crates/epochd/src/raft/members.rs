//! Membership changes, one at a time. Voters change by joint consensus, so any two majorities
//! overlap at every moment.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::NodeId;
use epoch_proto::raft::Disk;
use openraft::ChangeMembers;
use openraft::error::ChangeMembershipError::InProgress;
use openraft::error::ClientWriteError::{ChangeMembershipError, ForwardToLeader};
use openraft::error::RaftError;

use super::{ANSWER_TIMEOUT, Consensus};
use crate::addresses::Addresses;

/// Why a membership change failed, as far as this node knows.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error("this node does not lead")]
    NotLeader,
    #[error("another membership change is in progress")]
    UnderWay,
    #[error("the membership change is invalid: {0}")]
    Refused(String),
    #[error("the outcome is unknown")]
    Unknown,
}

/// Replication progress, as the leader knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReplicationProgress {
    pub(crate) last: u64,
    /// The last index that each node is known to have. Nodes with unknown progress are absent.
    pub(crate) matched: BTreeMap<NodeId, u64>,
}

impl Consensus {
    /// The state of this node's own disk, as pings report it.
    pub(super) fn own_disk(&self) -> Disk {
        if self.liveness.detector().is_self_lost() {
            Disk::Lost
        } else if self.raft.metrics().borrow().last_log_index.is_none() {
            Disk::Empty
        } else {
            Disk::Unspecified
        }
    }

    /// A node's state as `epochctl status` and `member list` show it.
    pub(crate) fn state_of(&self, node: NodeId) -> &'static str {
        let liveness = &self.liveness;
        let (disk, is_reachable) = match node == self.identity.me {
            true => (Some(self.own_disk()), true),
            false => (liveness.disk_of(node), liveness.is_reachable(node)),
        };
        if disk == Some(Disk::Lost) || liveness.is_lost(node) {
            "lost"
        } else if !is_reachable {
            "unheard"
        } else if liveness.is_stalled(node) {
            "stalled"
        } else if disk == Some(Disk::Empty) {
            "empty"
        } else {
            "up"
        }
    }

    /// The random id of a node's last known process.
    pub(crate) fn process_of(&self, node: NodeId) -> Option<u64> {
        match node == self.identity.me {
            true => Some(self.identity.process.0),
            false => self.liveness.process_of(node),
        }
    }

    /// `None` unless this node leads.
    pub(crate) fn progress(&self) -> Option<ReplicationProgress> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let replication = metrics.replication.as_ref()?.iter();
        let matched = replication.filter_map(|(node, last)| Some((*node, last.as_ref()?.index)));
        Some(ReplicationProgress {
            last: metrics.last_log_index.unwrap_or(0),
            matched: matched.collect(),
        })
    }

    pub(crate) async fn add_learner(
        &self,
        node: NodeId,
        addresses: Addresses,
    ) -> Result<(), ChangeError> {
        let nodes = BTreeMap::from([(node, addresses)]);
        self.change(ChangeMembers::AddNodes(nodes)).await
    }

    /// Makes exactly these nodes the voters. Other voters are removed from the cluster.
    pub(crate) async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), ChangeError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Completes a change of voters that was interrupted in the joint configuration, for example by
    /// the death of its leader. Afterwards only the new voters vote.
    pub(crate) async fn finish_change(&self) -> Result<(), ChangeError> {
        if self.view_now().voters.sets().len() < 2 {
            return Ok(());
        }
        // An empty change moves on to the new voters alone.
        let change = ChangeMembers::AddVoterIds(BTreeSet::new());
        self.change(change).await
    }

    pub(crate) async fn remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change(ChangeMembers::RemoveNodes([node].into())).await
    }

    /// Runs to completion even if the returned future is dropped.
    async fn change(&self, change: ChangeMembers<NodeId, Addresses>) -> Result<(), ChangeError> {
        if !self.leading().is_some_and(|it| self.liveness.may_lead(it)) {
            return Err(ChangeError::NotLeader);
        }
        let raft = self.raft.clone();
        let changing = tokio::spawn(async move { raft.change_membership(change, false).await });
        let refusal = match tokio::time::timeout(ANSWER_TIMEOUT, changing).await {
            Ok(Ok(Ok(_changed))) => return Ok(()),
            Ok(Ok(Err(RaftError::APIError(refusal)))) => refusal,
            Ok(Ok(Err(RaftError::Fatal(_))) | Err(_)) | Err(_) => return Err(ChangeError::Unknown),
        };
        Err(match refusal {
            ForwardToLeader(_) => ChangeError::NotLeader,
            ChangeMembershipError(InProgress(_)) => ChangeError::UnderWay,
            ChangeMembershipError(other) => ChangeError::Refused(other.to_string()),
        })
    }
}
