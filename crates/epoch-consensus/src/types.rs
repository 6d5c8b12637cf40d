//! The types openraft is instantiated with.

use std::fmt;

use bytes::Bytes;
use epoch_core::NodeId;
use epoch_machine::{ForeignLeadership, Leadership, Outcome};
use serde::{Deserialize, Serialize};

use crate::Addresses;
use crate::storage::snapshots::StoredSnapshot;
use crate::wire::DiskPositionForm;

openraft::declare_raft_types!(
    /// One Raft group.
    pub(crate) TypeConfig:
        D = Proposal,
        R = ApplyResult,
        NodeId = NodeId,
        Node = Addresses,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = StoredSnapshot,
        AsyncRuntime = openraft::TokioRuntime,
);

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type LogEntry = openraft::Entry<TypeConfig>;
pub(crate) type Vote = openraft::Vote<NodeId>;
pub(crate) type LeaderId = openraft::LeaderId<NodeId>;
pub(crate) type LogId = openraft::LogId<NodeId>;
pub(crate) type StorageError = openraft::StorageError<NodeId>;
pub(crate) type StoredMembership = openraft::StoredMembership<NodeId, Addresses>;
pub(crate) type RaftSnapshotMeta = openraft::SnapshotMeta<NodeId, Addresses>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<NodeId, Addresses>;

/// An encoded batch. The leader encodes it once; it is stored and sent as is, and decoded to be
/// applied.
#[derive(Debug, Clone)]
pub(crate) struct Proposal(pub(crate) Bytes);

/// The outcomes of an applied entry; `None` for openraft's own entries.
#[derive(Debug, Default)]
pub(crate) struct ApplyResult {
    pub(crate) outcomes: Option<Result<Vec<Outcome>, ForeignLeadership>>,
}

/// openraft's part of a snapshot's metadata.
#[derive(Debug, Clone, Default)]
pub(crate) struct AppliedMeta {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) membership: StoredMembership,
}

impl AppliedMeta {
    /// The last applied log index.
    pub(crate) fn index(&self) -> Option<u64> {
        self.last_log_id.map(|id| id.index)
    }
}

/// Identifies one process of a node. Drawn at random when the process starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessId(pub(crate) u64);

impl ProcessId {
    pub(crate) fn draw() -> Self {
        Self(crate::os::random())
    }
}

/// A node's vote and last log id, ordered by vote first. Under one vote the acknowledged log only
/// grows, and only a higher vote may truncate it. So an honest node's position never falls below
/// one that it has acknowledged.
///
/// Whether the vote is committed is ignored: a restarted leader reads its own as uncommitted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "DiskPositionForm", into = "DiskPositionForm")]
pub(crate) struct DiskPosition {
    pub(crate) vote: Option<LeaderId>,
    pub(crate) last: Option<LogId>,
}

impl DiskPosition {
    /// The part of this position that an honest node can never fall below. The log counts only if
    /// its last entry is from the leader in the vote. That leader never truncates its own entries,
    /// but may truncate those of earlier leaders.
    pub(crate) fn lasting(self) -> Self {
        let last = self.last;
        Self {
            last: last.filter(|last| Some(last.leader_id) == self.vote),
            ..self
        }
    }
}

impl fmt::Display for DiskPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.vote {
            Some(vote) => write!(f, "vote {vote}")?,
            None => f.write_str("no vote")?,
        }
        match &self.last {
            Some(last) => write!(f, ", log up to {last}"),
            None => f.write_str(", no log"),
        }
    }
}

/// The leadership that a vote or log id names.
pub(crate) fn leadership(id: &LeaderId) -> Leadership {
    Leadership {
        term: id.term,
        node: id.node_id,
    }
}

/// Clears `committed` on a vote for the node that receives it.
///
/// A node must not resume an old leadership that it learns of from its disk or its peers. On a
/// rolled-back disk it would write a second entry under a log id that is already in use.
pub(crate) fn without_own_leadership(vote: Vote, me: NodeId) -> Vote {
    crate::plant!(LeaderWithoutElection => return vote);
    let id = vote.leader_id();
    if vote.is_committed() && id.node_id == me {
        Vote::new(id.term, id.node_id)
    } else {
        vote
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_that_names_its_receiver_loses_its_leadership() {
        let mine = Vote::new_committed(7, 1);
        assert_eq!(without_own_leadership(mine, 1), Vote::new(7, 1));
        assert_eq!(without_own_leadership(mine, 2), mine);
    }
}
