//! Holds the snapshot that this node is receiving in chunks.
//!
//! Invariant: there is at most one such snapshot, because each holds a file and a whole state in
//! memory. A partial snapshot is kept so that its transfer can resume. It is discarded when another
//! transfer begins, or when the node catches up from the log.

use std::sync::Arc;

use epoch_core::NodeId;
use tokio_util::task::AbortOnDropHandle;

use crate::storage::snapshots::IncomingSnapshot;
use crate::types::RaftSnapshotMeta;

#[derive(Debug, Clone, Default)]
pub(crate) struct SnapshotInbox(pub(super) Arc<tokio::sync::Mutex<Option<PartialSnapshot>>>);

#[cfg(feature = "test-util")]
impl SnapshotInbox {
    pub(crate) fn is_busy(&self) -> bool {
        !self.0.try_lock().is_ok_and(|partial| partial.is_none())
    }
}

#[derive(Debug)]
pub(super) struct PartialSnapshot {
    pub(super) from: NodeId,
    pub(super) meta: RaftSnapshotMeta,
    pub(super) file_bytes: u64,
    /// The offset of the next chunk.
    pub(super) received: u64,
    pub(super) incoming: IncomingSnapshot,
    /// The task that discards this snapshot once the node has reached the snapshot's last entry by
    /// applying the log.
    pub(super) _discarding: AbortOnDropHandle<()>,
}
