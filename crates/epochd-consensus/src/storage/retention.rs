//! Decides when to write the state cache or a snapshot, and when to purge the log.
//!
//! Invariant: the log is purged only below the earlier of two complete snapshots. If the newest
//! snapshot is damaged, the node can then still start from the earlier one and the log. The state
//! cache never justifies a purge: it only makes a start faster.

use epoch_core::error_chain;

use crate::storage::background::BackgroundWriter;
use crate::timing::UPKEEP_INTERVAL;
use crate::{Consensus, Storage};

/// How many times the state cache is saved between two snapshots. With an intact cache, a start
/// replays only the log since the last save.
const CACHE_SAVES_PER_SNAPSHOT: u64 = 16;
/// The approximate size of a row in a snapshot, before compression.
const ROW_BYTES: u64 = 128;

/// Checks the log's growth every second.
pub(crate) struct Retention {
    pub(crate) storage: Storage,
    pub(crate) consensus: Consensus,
    pub(crate) background: BackgroundWriter,
}

impl Retention {
    /// Writes snapshots and the state cache, and purges the log, whenever they are due. Never
    /// returns.
    pub(crate) async fn run(self) {
        loop {
            crate::clock::next_tick(UPKEEP_INTERVAL).await;
            self.check().await;
        }
    }

    async fn check(&self) {
        if let Some(index) = self.consensus.snapshots.purgeable()
            && self.consensus.figures().purged < Some(index)
        {
            drop(self.consensus.raft.trigger().purge_log(index).await);
        }
        let has_state_cache = self.background.has_state_cache();
        if !has_state_cache {
            // Discard the tracked changes: without the state cache nothing collects them, so they
            // would pile up.
            drop(self.consensus.state.freeze());
        }
        if self.background.is_busy() {
            return;
        }
        if self.consensus.snapshots.take_request() {
            return self.another_snapshot().await;
        }
        let growth = self.growth_bytes();
        let newest = self.consensus.snapshots.last_log_id();
        let cached_index = *self.consensus.cached_index.borrow();
        if self.is_due(newest.map(|id| id.index), growth) {
            drop(self.consensus.raft.trigger().snapshot().await);
        } else if has_state_cache && self.is_due(cached_index, growth / CACHE_SAVES_PER_SNAPSHOT) {
            self.save_state_cache().await;
        }
    }

    /// Writes a snapshot for a peer, unless the newest one is current and intact.
    async fn another_snapshot(&self) {
        let snapshots = self.consensus.snapshots.clone();
        let checked = crate::os::blocking(move || snapshots.verify_newest()).await;
        let damage = checked.ok().and_then(Result::err);
        if let Some(error) = &damage {
            let error = error_chain(error);
            tracing::error!(error, "the newest snapshot has gone bad: making another");
        }
        let newest = self.consensus.snapshots.last_log_id();
        if damage.is_some() || newest < self.consensus.state.last_applied() {
            drop(self.consensus.raft.trigger().snapshot().await);
        }
    }

    /// Returns the log growth that triggers a snapshot. The default is the size of the state, so that
    /// snapshots write no more bytes than the log does.
    fn growth_bytes(&self) -> u64 {
        let counts = self.consensus.state.read().counts();
        let rows = counts.sessions + counts.rows + counts.spent + counts.waits + counts.admin;
        let state_bytes = rows as u64 * ROW_BYTES + counts.record_bytes as u64;
        let default = state_bytes.max(Storage::SNAPSHOT_LOG_BYTES_MIN);
        self.storage.snapshot_log_bytes.unwrap_or(default)
    }

    /// Whether the log has grown by `growth` since `index`. All nodes have the same log, so they would
    /// all write their states at the same time. A node therefore waits while a peer is writing, but
    /// only until the log has grown by twice `growth`.
    fn is_due(&self, index: Option<u64>, growth: u64) -> bool {
        // Uncommitted entries make the log grow without changing the state. If no entry was applied
        // after `index`, there is no new state to write.
        if self.consensus.state.last_applied().map(|id| id.index) <= index {
            return false;
        }
        let since = index.map_or(0, |index| index.saturating_add(1));
        let grown = self.consensus.log.bytes_since(since);
        let waits = self.consensus.peers.reports.lock().a_peer_is_saving();
        grown >= growth && (!waits || grown / 2 >= growth)
    }

    async fn save_state_cache(&self) {
        let background = self.background.clone();
        let snapshots = self.consensus.snapshots.clone();
        let state = &self.consensus.state;
        let saving = self
            .background
            .run(state, move |frozen, state_cache, pace| {
                background.save(&frozen, &snapshots, state_cache, pace)?;
                frozen.applied.last_log_id
            });
        // Any other result means that the state cache is disabled, or that the node is stopping.
        if let Ok(Some(id)) = saving.await {
            self.consensus.cached_index.send_replace(Some(id.index));
        }
    }
}
