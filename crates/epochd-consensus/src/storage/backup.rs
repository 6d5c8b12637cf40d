//! Online backups: a snapshot of a running node.
//!
//! Invariant: a backup has every entry that the node had applied at the call. A lost node refuses
//! to make a backup, because its state may lack acknowledged grants.

use crate::Consensus;
use crate::storage::stored_snapshot::StoredSnapshot;

/// Why there is no backup.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum BackupError {
    #[error("take the backup from another node: {0}")]
    Lost(String),
    #[error("this node has applied nothing yet")]
    Empty,
    #[error("the node is stopping")]
    Stopped,
}

impl Consensus {
    /// Requests a check of the newest snapshot. If it is damaged or outdated, a new snapshot is
    /// written.
    pub fn doubt_snapshot(&self) {
        self.snapshots.request_new();
    }

    /// Returns a snapshot with everything that this node had applied at the time of the call. Writes a
    /// new snapshot if necessary.
    pub async fn backup(&self) -> Result<StoredSnapshot, BackupError> {
        if let Some(why) = self.own_loss() {
            return Err(BackupError::Lost(why));
        }
        let mut metrics = self.raft.metrics();
        // Read the index from the state, because openraft's metrics may not show the last applied
        // entry yet.
        let wanted = self.state.applied().last_log_id;
        let wanted = wanted.ok_or(BackupError::Empty)?;
        loop {
            let newest = self.snapshots.newest();
            if let Some(newest) = newest.filter(|stored| stored.meta().last_log_id >= Some(wanted))
            {
                return Ok(newest);
            }
            // A snapshot that is already being written may be too old. The next round then triggers
            // another.
            let made = metrics.borrow_and_update().snapshot;
            let triggered = self.raft.trigger().snapshot().await;
            triggered.map_err(|_fatal| BackupError::Stopped)?;
            let another =
                metrics.wait_for(|now| now.snapshot != made || now.running_state.is_err());
            let is_running = another.await.is_ok_and(|now| now.running_state.is_ok());
            if !is_running {
                return Err(BackupError::Stopped);
            }
        }
    }
}
