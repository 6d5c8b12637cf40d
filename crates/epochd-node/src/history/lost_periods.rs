//! Learns which periods of history were erased by rollbacks, from a proof or from peers, and stores
//! them. `rollbacks.rs` explains why.

use std::io;
use std::sync::Arc;

use epoch_proto::raft::LostPeriod;
use epochd_consensus::blocking;
use epochd_store::write_sealed;

use super::rollbacks::{FILE, encode, joined};
use crate::node::Node;

impl Node {
    /// Returns the periods that this node or a peer knows of, oldest first.
    pub fn lost_periods(&self) -> Vec<LostPeriod> {
        self.add_lost_periods(self.consensus.lost_periods_of_peers())
    }

    /// Records that a rollback has erased history at some time between `since_ms` and now.
    pub async fn record_lost_history(&self, since_ms: u64) {
        let applied_ms = self.state.read().now_ms();
        let until_ms = self.now_ms().max(applied_ms);
        self.add_lost_periods(vec![LostPeriod { since_ms, until_ms }]);
        self.store_lost_periods().await;
    }

    /// Adds `periods` to the known ones, and returns all known periods.
    fn add_lost_periods(&self, mut periods: Vec<LostPeriod>) -> Vec<LostPeriod> {
        let mut known = self.history.rollbacks.known.lock();
        periods.extend_from_slice(&known);
        *known = joined(periods);
        self.consensus.set_lost_periods(known.clone());
        known.clone()
    }

    /// Writes the file if it lacks a period. A failure shows as a finding in the status until a
    /// later call succeeds.
    pub(super) async fn store_lost_periods(&self) {
        let rollbacks = &self.history.rollbacks;
        let mut stored = Arc::clone(&rollbacks.stored).lock_owned().await;
        let periods = self.lost_periods();
        let mut failure = None;
        if periods != *stored {
            let fs = Arc::clone(&rollbacks.fs);
            let path = rollbacks.path.clone();
            // Move the lock into the write, so that no second write can begin if this call is
            // cancelled.
            let writing = blocking(move || {
                write_sealed(&*fs, &path, &encode(&periods))?;
                *stored = periods;
                io::Result::Ok(())
            });
            failure = writing
                .await
                .unwrap_or_else(|error| Err(error.into()))
                .err();
        }
        self.report_history(
            ("history_unwritable", 1),
            failure.map(|why| format!("cannot record a rollback in {FILE}: {why}")),
            "grants go on; check that node's disk, and the owner and mode of its data folder",
        );
    }
}
