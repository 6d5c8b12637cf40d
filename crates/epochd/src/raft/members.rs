//! Who is in the cluster, and changing it. One change at a time; a voter that comes or goes does so by a
//! joint configuration, so that at every moment two majorities have a node in common.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::NodeId;
use epoch_proto::raft::Disk;
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Raft};

use super::contact::Contact;
use super::types::TypeConfig;
use super::{ANSWER_TIMEOUT, Consensus};
use crate::addresses::Addresses;

/// Why the members were not changed, as far as this node knows.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error("this node does not lead")]
    NotLeader,
    #[error("another change of the members is under way")]
    UnderWay,
    #[error("the members cannot be changed so: {0}")]
    Refused(String),
    #[error("the outcome is unknown")]
    Unknown,
}

/// How far each node's log has come, as the leader knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) last: u64,
    /// Without those of which nothing is known yet.
    pub(crate) matched: BTreeMap<NodeId, u64>,
}

type Refused = RaftError<NodeId, ClientWriteError<NodeId, Addresses>>;

/// What this node knows to be wrong with its own disk.
pub(super) fn own_disk(raft: &Raft<TypeConfig>, contact: &Contact) -> Disk {
    if contact.memory().is_own_loss() {
        Disk::Lost
    } else if raft.metrics().borrow().last_log_index.is_none() {
        Disk::Empty
    } else {
        Disk::Unspecified
    }
}

impl Consensus {
    /// A node's state as `epochctl status` and `member list` show it.
    pub(crate) fn state_of(&self, node: NodeId) -> &'static str {
        let contact = &self.contact;
        let (disk, is_heard) = match node == self.identity.me {
            true => (Some(own_disk(&self.raft, contact)), true),
            false => (contact.disk_of(node), contact.hears(node)),
        };
        if disk == Some(Disk::Lost) || contact.memory().is_lost(node) {
            "lost"
        } else if !is_heard {
            "unheard"
        } else if contact.is_stalled(node) {
            "stalled"
        } else if disk == Some(Disk::Empty) {
            "empty"
        } else {
            "up"
        }
    }

    /// `None` where this node does not lead.
    pub(crate) fn progress(&self) -> Option<Progress> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let replication = metrics.replication.as_ref()?.iter();
        let matched = replication.filter_map(|(node, last)| Some((*node, last.as_ref()?.index)));
        Some(Progress {
            last: metrics.last_log_index.unwrap_or(0),
            matched: matched.collect(),
        })
    }

    /// Has a node follow the log, without a vote.
    pub(crate) async fn add_learner(
        &self,
        node: NodeId,
        addresses: Addresses,
    ) -> Result<(), ChangeError> {
        let nodes = BTreeMap::from([(node, addresses)]);
        self.change(ChangeMembers::AddNodes(nodes)).await
    }

    /// Has exactly these vote. Those that did before are members no more.
    pub(crate) async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), ChangeError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Ends a change of the voters that was cut off after its first step, as by the end of its leader:
    /// from then on those to come vote alone.
    pub(crate) async fn finish_change(&self) -> Result<(), ChangeError> {
        if self.view_now().voters.sets().len() < 2 {
            return Ok(());
        }
        // Those to come, and nobody else.
        let change = ChangeMembers::AddVoterIds(BTreeSet::new());
        self.change(change).await
    }

    /// Takes out nodes that do not vote.
    pub(crate) async fn remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change(ChangeMembers::RemoveNodes([node].into())).await
    }

    /// Runs to its end once begun, even if the returned future is dropped.
    async fn change(&self, change: ChangeMembers<NodeId, Addresses>) -> Result<(), ChangeError> {
        let leading = self.leading().ok_or(ChangeError::NotLeader)?;
        if !self.contact.may_speak(leading) {
            return Err(ChangeError::NotLeader);
        }
        let raft = self.raft.clone();
        let changing = tokio::spawn(async move { raft.change_membership(change, false).await });
        match tokio::time::timeout(ANSWER_TIMEOUT, changing).await {
            Ok(Ok(Ok(_changed))) => Ok(()),
            Ok(Ok(Err(refused))) => Err(change_error(refused)),
            Ok(Err(_)) | Err(_) => Err(ChangeError::Unknown),
        }
    }
}

fn change_error(refused: Refused) -> ChangeError {
    match refused {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => ChangeError::NotLeader,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
            ChangeMembershipError::InProgress(_) => ChangeError::UnderWay,
            other => ChangeError::Refused(other.to_string()),
        },
        RaftError::Fatal(_) => ChangeError::Unknown,
    }
}
