//! Raft's plain values: votes, log ids, members, and a node's position on disk.
//!
//! Invariant: a node leads only by winning an election in this process. openraft resumes a
//! leadership whenever it sees a committed vote for its own node, so every vote from the disk or
//! from a peer passes through [`without_own_leadership`]. On a rolled-back disk, a resumed leader
//! would write a second entry under a log id that is already in use.

use std::fmt;

use epoch_core::NodeId;
use epochd_machine::Leadership;
use serde::{Deserialize, Serialize};

pub(crate) type Vote = openraft::Vote<NodeId>;
pub(crate) type LeaderId = openraft::LeaderId<NodeId>;
pub(crate) type LogId = openraft::LogId<NodeId>;
pub(crate) type StorageError = openraft::StorageError<NodeId>;
pub(crate) type StoredMembership = openraft::StoredMembership<NodeId, Addresses>;
pub(crate) type RaftSnapshotMeta = openraft::SnapshotMeta<NodeId, Addresses>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<NodeId, Addresses>;

/// The id of a node that does not exist. It ranks below every real leader of a term.
pub(crate) const NOBODY: NodeId = 0;

/// Where a node can be reached, each as `host:port`. The node also listens on these, unless its
/// settings give other addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Addresses {
    /// The address for clients: gRPC, JSON, JWKS and health checks.
    pub client: String,
    /// The address for the other nodes.
    pub peer: String,
    /// The address for metrics and the web page.
    pub admin: String,
}

/// Formats the addresses in the form that command lines accept.
impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.client, self.peer, self.admin)
    }
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Where the member can be reached.
    pub addresses: Addresses,
    /// Whether the member votes. False for a learner.
    pub voter: bool,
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
/// The position ignores whether the vote is committed, because a restarted leader reads its own
/// vote as uncommitted.
///
/// Its serialized form is in `wire/forms.rs`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DiskPosition {
    pub(crate) vote: Option<LeaderId>,
    pub(crate) last: Option<LogId>,
}

impl DiskPosition {
    /// Returns the part of this position that a node never falls below unless its disk is rolled back.
    /// The last log id is kept only if that entry is from the leader in the vote. That leader never
    /// truncates its own entries, but may truncate those of earlier leaders.
    pub(crate) fn irrevocable(self) -> Self {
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

/// Clears `committed` on a vote for `me`, so that openraft does not resume that leadership.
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
