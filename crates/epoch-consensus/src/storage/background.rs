//! The low-priority thread that writes snapshots and checkpoints.

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use epoch_core::error_chain;
use epoch_store::state_cache::{Saved, StateCache, StateCacheError};
use tokio::sync::oneshot;

use crate::Host;
use crate::clock;
use crate::os::Worker;
use crate::peers::reports::Reports;
use crate::platform::lower_priority;
use crate::state::shared::{FrozenState, SharedState};
use crate::storage::snapshots::{SnapshotStore, meta_of};
use crate::timing::REST_MAX;

/// The thread rests this many times as long as it works. With two cores and a log that is flushed
/// constantly, more background work raises every caller's latency.
const REST_RATIO: u32 = 3;

/// A handle to the thread, which owns the checkpoint.
#[derive(Debug, Clone)]
pub(crate) struct BackgroundWriter {
    jobs: Arc<Mutex<Worker<StateCache>>>,
    reports: Reports,
    /// Set once the checkpoint's table has failed.
    off: Arc<AtomicBool>,
    host: Arc<dyn Host>,
}

impl BackgroundWriter {
    pub(crate) fn start(checkpoint: StateCache, reports: Reports, host: Arc<dyn Host>) -> Self {
        Self {
            jobs: Arc::new(Mutex::new(Worker::start(checkpoint, lower_priority))),
            reports,
            off: Arc::default(),
            host,
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.reports.lock().saving
    }

    /// False once the checkpoint's table has failed.
    pub(crate) fn makes_checkpoints(&self) -> bool {
        !self.off.load(Ordering::Acquire)
    }

    /// Freezes the state and queues `work` on it. `work` must call its last argument between
    /// stretches of work. If the node stops, no result is sent.
    ///
    /// Jobs run in the order in which their states were frozen: each one's changes build on those
    /// of the one before.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        state: &SharedState,
        work: impl FnOnce(FrozenState, &mut StateCache, &mut dyn FnMut()) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (done, result) = oneshot::channel();
        // Held while freezing, to keep that order.
        let jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        let frozen = state.freeze();
        let (reports, host) = (self.reports.clone(), Arc::clone(&self.host));
        jobs.send(move |checkpoint| {
            reports.lock().saving = true;
            host.saving();
            let mut begun = clock::boot();
            let outcome = work(frozen, checkpoint, &mut || {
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

    /// Saves the changed rows in the checkpoint. Returns `None` if checkpoints are disabled or no
    /// entry was ever applied. Blocks.
    ///
    /// A disk error stops the process. If only sled has failed, the node continues
    /// without checkpoints.
    pub(crate) fn save(
        &self,
        frozen: &FrozenState,
        snapshots: &SnapshotStore,
        checkpoint: &mut StateCache,
        pace: &mut dyn FnMut(),
    ) -> Option<Saved> {
        let (applied, changes) = (&frozen.applied, &frozen.changes);
        if applied.last_log_id.is_none() || !self.makes_checkpoints() {
            return None;
        }
        let meta = meta_of(applied).unwrap_or_else(|error| self.stop(&error.into()));
        let base = snapshots.base();
        match checkpoint.save(&frozen.state, &meta, frozen.since, changes, base, pace) {
            Ok(saved) => {
                let (index, rows) = (applied.index(), changes.count());
                tracing::debug!(index, rows, ?saved, "checkpoint saved");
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
