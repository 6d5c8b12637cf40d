//! What the log has and does, for those who must not wait for openraft's core. That stands still
//! during each flush, and its metrics with it.

#[cfg(test)]
mod model;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use crate::plant;
use crate::protocol::pace::{Flushes, OwnDisk};
use crate::types::{DiskPosition, LogId, Vote};

/// Only the log's store changes it.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogStatus {
    /// The vote and the last log id (or else the purge point) on disk.
    pub(crate) position: watch::Sender<DiskPosition>,
    /// The vote that openraft has set last. It may not be on disk.
    pub(crate) vote: watch::Sender<Option<Vote>>,
    /// What openraft takes for committed. On a leader, that may not be on its own disk yet.
    pub(crate) counted: watch::Sender<Option<LogId>>,
    flushes: Arc<Mutex<Flushes>>,
}

impl LogStatus {
    pub(crate) fn on_disk(&self) -> DiskPosition {
        *self.position.borrow()
    }

    /// An entry that no later leader can lack.
    pub(crate) fn committed(&self) -> Option<LogId> {
        let counted = *self.counted.borrow();
        durable(counted, self.on_disk().last)
    }

    /// Waits until this node's disk has `last`.
    pub(crate) async fn flushed(&self, last: Option<LogId>) {
        if self.on_disk().last < last {
            let mut position = self.position.subscribe();
            // This fails only without a sender, and `self` has one.
            drop(position.wait_for(|now| now.last >= last).await);
        }
    }

    pub(crate) fn flushes(&self) -> MutexGuard<'_, Flushes> {
        self.flushes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn disk(&self) -> OwnDisk {
        OwnDisk {
            last_log_id: self.on_disk().last,
            flushes: *self.flushes(),
        }
    }
}

/// The part of what openraft has `counted` that is committed, on a node whose disk ends at `on_disk`.
///
/// While a leader's disk ends at an earlier leader's entry, it knows of none. That entry is on a quorum,
/// but a node with an entry of a term in between could still win and replace it: Figure 8 of the Raft
/// paper.
fn durable(counted: Option<LogId>, on_disk: Option<LogId>) -> Option<LogId> {
    let flushed = counted.min(on_disk)?;
    plant!(EarlierTermCommitted => return Some(flushed));
    (flushed.leader_id == counted?.leader_id).then_some(flushed)
}
