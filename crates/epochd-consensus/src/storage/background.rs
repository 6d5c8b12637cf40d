//! The low-priority thread that writes snapshots and the state cache.
//!
//! Invariant: jobs run in the order in which their states were frozen. Each saves only the rows
//! that changed since the one before, so another order would leave a gap in the state cache.
//!
//! Each job first calls [`Host::saving`], so that the node can flush its history. A restart does not
//! replay the entries before a stored state, so it could not rebuild the history's leaves for those
//! entries.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use epoch_core::error_chain;
use epochd_store::state_cache::{Saved, StateCache, StateCacheError};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::os::Worker;
use crate::peers::reports::Reports;
use crate::platform::lower_priority;
use crate::state::shared::{FrozenState, SharedState};
use crate::storage::snapshots::{SnapshotStore, meta_of};
use crate::timing::REST_MAX;
use crate::{Host, clock};

/// After each period of work, the thread rests for this many times the length of that period. With two
/// cores and a log that is flushed constantly, more background work would raise every caller's latency.
const REST_RATIO: u32 = 3;

/// A handle to the thread, which owns the state cache.
#[derive(Debug, Clone)]
pub(crate) struct BackgroundWriter {
    jobs: Arc<Mutex<Worker<StateCache>>>,
    reports: Reports,
    /// Set once the state cache's table has failed.
    off: Arc<AtomicBool>,
    host: Arc<dyn Host>,
}

impl BackgroundWriter {
    pub(crate) fn start(state_cache: StateCache, reports: Reports, host: Arc<dyn Host>) -> Self {
        Self {
            jobs: Arc::new(Mutex::new(Worker::start(state_cache, lower_priority))),
            reports,
            off: Arc::default(),
            host,
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.reports.lock().saving
    }

    /// False once the state cache's table has failed.
    pub(crate) fn has_state_cache(&self) -> bool {
        !self.off.load(Ordering::Acquire)
    }

    /// Freezes the state and queues `work` on it. `work` must call its last argument regularly,
    /// which lets the thread rest. If the node stops, no result is sent.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        state: &SharedState,
        work: impl FnOnce(FrozenState, &mut StateCache, &mut dyn FnMut()) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (done, result) = oneshot::channel();
        // Hold the lock while freezing, so that jobs are queued in the order of their states.
        let jobs = self.jobs.lock();
        let frozen = state.freeze();
        let reports = self.reports.clone();
        let host = Arc::clone(&self.host);
        jobs.send(move |state_cache| {
            reports.lock().saving = true;
            host.saving();
            let mut begun = clock::boot();
            let outcome = work(frozen, state_cache, &mut || {
                let worked = clock::boot().saturating_sub(begun);
                thread::sleep((worked * REST_RATIO).min(REST_MAX));
                begun = clock::boot();
            });
            reports.lock().saving = false;
            // The receiver is gone only when the node stops.
            drop(done.send(outcome));
        });
        result
    }

    /// Saves the changed rows in the state cache. Returns `None` if the state cache is disabled or
    /// no entry was ever applied. Blocks.
    ///
    /// A disk error stops the process. If only sled has failed, the node continues
    /// without the state cache.
    pub(crate) fn save(
        &self,
        frozen: &FrozenState,
        snapshots: &SnapshotStore,
        state_cache: &mut StateCache,
        pace: &mut dyn FnMut(),
    ) -> Option<Saved> {
        let applied = &frozen.applied;
        let changes = &frozen.changes;
        if applied.last_log_id.is_none() || !self.has_state_cache() {
            return None;
        }
        let meta = meta_of(applied).unwrap_or_else(|error| self.stop(&error.into()));
        let base = snapshots.base();
        match state_cache.save(&frozen.state, &meta, frozen.since, changes, base, pace) {
            Ok(saved) => {
                let index = applied.index();
                tracing::debug!(index, ?saved, "checkpoint saved");
                Some(saved)
            }
            Err(StateCacheError::Off(reason)) => {
                let error = error_chain(&reason);
                tracing::warn!(error, "no more checkpoints: starts take longer");
                self.off.store(true, Ordering::Release);
                None
            }
            Err(error) => self.stop(&error.into()),
        }
    }

    fn stop(&self, error: &anyhow::Error) -> ! {
        self.host
            .stop(&format!("the checkpoint cannot be saved: {error:#}"))
    }
}
