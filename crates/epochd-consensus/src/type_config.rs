//! openraft's type parameters, and the entries and append messages that depend on them.

use bytes::Bytes;
use epoch_core::NodeId;
use epochd_machine::{ForeignLeadership, Outcome};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

use crate::storage::stored_snapshot::StoredSnapshot;
use crate::types::{Addresses, LogId, Vote};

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
pub(crate) type AppendRequest = AppendEntriesRequest<TypeConfig>;
pub(crate) type AppendResponse = AppendEntriesResponse<NodeId>;

/// An encoded batch. The leader encodes it once; it is stored and sent as is, and decoded to be
/// applied.
#[derive(Debug, Clone)]
pub(crate) struct Proposal(pub(crate) Bytes);

/// The outcomes of an applied entry; `None` for openraft's own entries.
#[derive(Debug, Default)]
pub(crate) struct ApplyResult {
    pub(crate) outcomes: Option<Result<Vec<Outcome>, ForeignLeadership>>,
}

/// Returns the log id that a follower's log reaches once it has accepted the append.
pub(crate) fn last_log_id(request: &AppendRequest) -> Option<LogId> {
    let last = request.entries.last().map(|entry| entry.log_id);
    last.or(request.prev_log_id)
}

/// Builds a heartbeat, which is an append without entries. It also asks whether the peer's log has
/// `last`.
pub(crate) fn heartbeat(vote: Vote, last: Option<LogId>) -> AppendRequest {
    AppendEntriesRequest {
        vote,
        prev_log_id: last,
        entries: Vec::new(),
        leader_commit: None,
    }
}
