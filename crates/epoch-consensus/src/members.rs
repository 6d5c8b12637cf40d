//! Membership changes, one at a time. Voters change by joint consensus, so any two majorities
//! overlap at every moment.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::NodeId;
use openraft::ChangeMembers;
use openraft::error::ChangeMembershipError::InProgress;
use openraft::error::ClientWriteError::{ChangeMembershipError, ForwardToLeader};
use openraft::error::RaftError;
use serde::{Deserialize, Serialize};

use crate::timing::OUTCOME_WITHIN;
use crate::{ClusterView, Consensus};

/// Where a node can be reached, each as `host:port`. The node also listens on these, unless its
/// settings give other addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Addresses {
    /// gRPC, JSON, JWKS and health for clients.
    pub client: String,
    /// For the other nodes.
    pub peer: String,
    /// Metrics and the page.
    pub admin: String,
}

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

impl ReplicationProgress {
    /// How many entries a node may lag and still count as caught up.
    pub const LAG_MAX: u64 = 1_000;

    /// Whether `node` is known to lag by no more than that.
    #[must_use]
    pub fn is_caught_up(&self, node: NodeId) -> bool {
        let matched = self.matched.get(&node);
        matched.is_some_and(|matched| matched.saturating_add(Self::LAG_MAX) >= self.last)
    }
}

impl Consensus {
    /// `None` unless this node leads.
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

    /// Makes exactly these nodes the voters, unless `planned_on` is outdated. Other voters are removed
    /// from the cluster.
    pub async fn set_voters(
        &self,
        planned_on: &ClusterView,
        voters: BTreeSet<NodeId>,
    ) -> Result<(), ChangeError> {
        self.check_current(planned_on)?;
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// A change is prepared for seconds. Meanwhile another node may lead, change the members, and hand
    /// the lead back. The old plan would undo that change.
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
        // An empty change moves on to the new voters alone.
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

    /// Runs to completion even if the returned future is dropped.
    async fn change(&self, change: ChangeMembers<NodeId, Addresses>) -> Result<(), ChangeError> {
        if !self.leading().is_some_and(|it| self.may_lead(it)) {
            return Err(ChangeError::NotLeader);
        }
        let raft = self.raft.clone();
        let changing = tokio::spawn(async move { raft.change_membership(change, false).await });
        let refusal = match tokio::time::timeout(self.stretch(OUTCOME_WITHIN), changing).await {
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
