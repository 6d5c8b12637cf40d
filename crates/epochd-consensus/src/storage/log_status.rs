//! Publishes what the log has flushed and what is committed. It serves tasks that must not wait for
//! openraft's core. The core blocks during each flush, and does not update its metrics meanwhile.
//!
//! Invariant: the commit index that a leader announces is an entry of its own leadership that it
//! has flushed. openraft's commit index can be ahead of that, because it counts the leader's copy
//! before the flush (`log.rs`). If followers applied up to there, a crash of the leader could erase
//! an applied entry. `log_status/model.rs` checks this rule.

#[cfg(test)]
mod model;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::plant;
use crate::protocol::flushes::{Flushes, OwnDisk};
use crate::types::{DiskPosition, LogId, Vote};

/// The log's current vote, disk position and commit index. Only the log's store changes them.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogStatus {
    /// The vote and the last log id (or else the purge point) on disk.
    pub(crate) position: watch::Sender<DiskPosition>,
    /// The vote that openraft has set last. It may not be on disk.
    pub(crate) vote: watch::Sender<Option<Vote>>,
    /// openraft's commit index. On a leader, that entry may not be on its own disk yet.
    pub(crate) raft_committed: watch::Sender<Option<LogId>>,
    flushes: Arc<Mutex<Flushes>>,
}

impl LogStatus {
    pub(crate) fn on_disk(&self) -> DiskPosition {
        *self.position.borrow()
    }

    /// Returns the commit index that is safe to announce: no later leader can lack this entry.
    pub(crate) fn committed(&self) -> Option<LogId> {
        let raft_committed = *self.raft_committed.borrow();
        safe_commit(raft_committed, self.on_disk().last)
    }

    /// Waits until this node's disk has `last`.
    pub(crate) async fn wait_until_flushed(&self, last: Option<LogId>) {
        if self.on_disk().last < last {
            let mut position = self.position.subscribe();
            // The wait fails only if the channel has no sender, and `self` holds a sender.
            drop(position.wait_for(|now| now.last >= last).await);
        }
    }

    pub(crate) fn flushes(&self) -> MutexGuard<'_, Flushes> {
        self.flushes.lock()
    }

    pub(crate) fn disk(&self) -> OwnDisk {
        OwnDisk {
            last_log_id: self.on_disk().last,
            flushes: *self.flushes(),
        }
    }
}

/// Lowers openraft's commit index to the last entry `on_disk`.
///
/// Returns `None` if the result would be an earlier leader's entry. That entry is on a quorum, but
/// a node with an entry of a term in between could still win an election and replace it (Figure 8
/// of the Raft paper).
fn safe_commit(raft_committed: Option<LogId>, on_disk: Option<LogId>) -> Option<LogId> {
    let flushed = raft_committed.min(on_disk)?;
    plant!(EarlierTermCommitted => return Some(flushed));
    (flushed.leader_id == raft_committed?.leader_id).then_some(flushed)
}
