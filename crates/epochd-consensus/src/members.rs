//! Membership changes, one at a time. Voters change by joint consensus, so any two majorities
//! overlap at every moment.
//!
//! Invariant: new voters or a new learner are proposed only under the leadership and the membership
//! for which they were planned. Preparing a change takes seconds. Meanwhile another node may lead,
//! change the members, and transfer the leadership back. The old plan would undo that change.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::NodeId;
use openraft::ChangeMembers;
use openraft::error::ChangeMembershipError::InProgress;
use openraft::error::ClientWriteError::{ChangeMembershipError, ForwardToLeader};
use openraft::error::RaftError;

use crate::timing::OUTCOME_WITHIN;
use crate::types::Addresses;
use crate::{ClusterView, Consensus};

/// Why a membership change failed, as far as this node knows.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum ChangeError {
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
pub struct ReplicationProgress {
    /// The last index of the leader's log.
    pub last: u64,
    /// The last index that each node is known to have. Nodes with unknown progress are absent.
    pub matched: BTreeMap<NodeId, u64>,
}

impl Consensus {
    /// Returns the followers' replication progress, or `None` unless this node leads.
    pub fn progress(&self) -> Option<ReplicationProgress> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let replication = metrics.replication.as_ref()?.iter();
        let matched = replication.filter_map(|(node, last)| Some((*node, last.as_ref()?.index)));
        Some(ReplicationProgress {
            last: metrics.last_log_index.unwrap_or(0),
            matched: matched.collect(),
        })
    }

    /// Adds a node without a vote, unless `planned_on` is outdated.
    pub async fn add_learner(
        &self,
        planned_on: &ClusterView,
        node: NodeId,
        addresses: Addresses,
    ) -> Result<(), ChangeError> {
        self.check_current(planned_on)?;
        let nodes = BTreeMap::from([(node, addresses)]);
        self.change(ChangeMembers::AddNodes(nodes)).await
    }

    /// Records new addresses of members, unless `planned_on` is outdated. `addresses.rs` explains
    /// why a wrong address is safe.
    pub async fn set_addresses(
        &self,
        planned_on: &ClusterView,
        nodes: BTreeMap<NodeId, Addresses>,
    ) -> Result<(), ChangeError> {
        self.check_current(planned_on)?;
        self.change(ChangeMembers::SetNodes(nodes)).await
    }

    /// Makes exactly these nodes the voters, unless `planned_on` is outdated. Other voters are
    /// removed from the cluster.
    pub async fn set_voters(
        &self,
        planned_on: &ClusterView,
        voters: BTreeSet<NodeId>,
    ) -> Result<(), ChangeError> {
        self.check_current(planned_on)?;
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Fails if the leadership or the membership has changed since `planned_on`.
    fn check_current(&self, planned_on: &ClusterView) -> Result<(), ChangeError> {
        let now = self.view_now();
        if now.leading != planned_on.leading {
            return Err(ChangeError::NotLeader);
        }
        if now.membership != planned_on.membership {
            return Err(ChangeError::UnderWay);
        }
        Ok(())
    }

    /// Completes a change of voters that was interrupted in the joint configuration, for example by
    /// the death of its leader. Afterwards only the new voters vote.
    pub async fn finish_change(&self) -> Result<(), ChangeError> {
        if self.view_now().voters.sets().len() < 2 {
            return Ok(());
        }
        // An empty change makes openraft leave the joint configuration, keeping only the new
        // voters.
        let change = ChangeMembers::AddVoterIds(BTreeSet::new());
        self.change(change).await
    }

    /// Removes a node that has no vote.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change(ChangeMembers::RemoveNodes([node].into())).await
    }

    /// Enters the joint configuration and stays there, as if the leader died halfway.
    #[cfg(feature = "test-util")]
    pub fn half_change_voters(&self, voters: BTreeSet<NodeId>) {
        let changing = self.raft.change_membership(voters, false);
        assert!(futures::FutureExt::now_or_never(changing).is_none());
    }

    /// Proposes a membership change. The change runs to completion even if the returned future is
    /// dropped.
    async fn change(&self, change: ChangeMembers<NodeId, Addresses>) -> Result<(), ChangeError> {
        if !self
            .leading()
            .is_some_and(|leadership| self.may_lead(leadership))
        {
            return Err(ChangeError::NotLeader);
        }
        let raft = self.raft.clone();
        let changing = tokio::spawn(async move { raft.change_membership(change, false).await });
        let ended = tokio::time::timeout(self.stretch(OUTCOME_WITHIN), changing).await;
        let Ok(Ok(result)) = ended else {
            return Err(ChangeError::Unknown);
        };
        let refusal = match result {
            Ok(_changed) => return Ok(()),
            Err(RaftError::APIError(refusal)) => refusal,
            Err(RaftError::Fatal(_)) => return Err(ChangeError::Unknown),
        };
        Err(match refusal {
            ForwardToLeader(_) => ChangeError::NotLeader,
            ChangeMembershipError(InProgress(_)) => ChangeError::UnderWay,
            ChangeMembershipError(other) => ChangeError::Refused(other.to_string()),
        })
    }
}
