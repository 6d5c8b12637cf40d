//! The node's folder of snapshots: writing, receiving and finding them.
//!
//! Invariant: an incoming file becomes a snapshot only if it is intact, and has the log id and
//! membership that its sender announced. Rollback detection has recorded the announced log id, and
//! the sender counts it as acknowledged.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use epochd_machine::State;
use epochd_store::FileSystem;
use epochd_store::snapshot::{self, ReadSnapshotError, SnapshotFile, WriteSnapshotError};
use epochd_store::state_cache::Base;
use openraft::storage::Snapshot;
use parking_lot::Mutex;

use crate::clock;
use crate::storage::stored_snapshot::{StoredSnapshot, openraft_meta};
use crate::timing::FLUSH_HANGS_AFTER;
use crate::type_config::TypeConfig;
use crate::types::{AppliedMeta, LogId, RaftSnapshotMeta};
use crate::wire::{self, WireError};

/// Why a snapshot was not read, written or received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error(transparent)]
    Read(#[from] ReadSnapshotError),
    #[error(transparent)]
    Write(#[from] WriteSnapshotError),
    #[error("the snapshot's log id and membership do not decode")]
    Meta(#[from] WireError),
}

/// Decodes the metadata of `file`.
fn stored_snapshot(
    fs: &Arc<dyn FileSystem>,
    file: SnapshotFile,
    state: Option<State>,
) -> Result<StoredSnapshot, WireError> {
    let applied = applied_of(&file.meta)?;
    Ok(StoredSnapshot {
        fs: Arc::clone(fs),
        file,
        applied,
        state,
    })
}

impl From<StoredSnapshot> for Snapshot<TypeConfig> {
    fn from(stored: StoredSnapshot) -> Self {
        Self {
            meta: stored.meta(),
            snapshot: Box::new(stored),
        }
    }
}

/// Decodes openraft's part of the metadata of a snapshot or the state cache.
pub(crate) fn applied_of(meta: &snapshot::SnapshotMeta) -> Result<AppliedMeta, WireError> {
    wire::decode(&meta.opaque)
}

/// The inverse of [`applied_of`].
pub(crate) fn meta_of(applied: &AppliedMeta) -> Result<snapshot::SnapshotMeta, WireError> {
    let last = applied.last_log_id;
    Ok(snapshot::SnapshotMeta {
        index: last.map_or(0, |id| id.index),
        term: last.map_or(0, |id| id.leader_id.term),
        opaque: wire::encode(applied)?,
    })
}

/// The node's snapshots.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotStore {
    stored: snapshot::Snapshots,
    /// Whether a peer needs a snapshot that does not exist yet.
    is_requested: Arc<AtomicBool>,
    /// The boot time at which the running write of an incoming snapshot began.
    writing_since: Arc<Mutex<Weak<Duration>>>,
}

impl SnapshotStore {
    pub(crate) fn new(snapshots: snapshot::Snapshots) -> Self {
        Self {
            stored: snapshots,
            is_requested: Arc::default(),
            writing_since: Arc::default(),
        }
    }

    /// Returns the newest snapshot, without its state.
    pub(crate) fn newest(&self) -> Option<StoredSnapshot> {
        // The file's hash matched, so the metadata should decode. If it does not, report no snapshot.
        // If the log has been purged, the node then refuses to start.
        stored_snapshot(self.stored.fs(), self.stored.newest()?, None).ok()
    }

    /// The last entry in the newest snapshot.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.newest()?.applied.last_log_id
    }

    /// Returns the newest snapshot in the form of a `Base`, on which the state cache can begin a new
    /// chain of changes.
    pub(crate) fn base(&self) -> Option<Base> {
        self.stored.newest().map(|file| Base::from(&file.meta))
    }

    /// Writes a snapshot. Blocks, and calls `pace` regularly, so that the caller can rest.
    pub(crate) fn write(
        &self,
        state: &State,
        applied: &AppliedMeta,
        pace: &mut dyn FnMut(),
    ) -> Result<StoredSnapshot, SnapshotError> {
        let begun = clock::boot();
        let written = self.stored.write(state, &meta_of(applied)?, pace)?;
        tracing::info!(
            index = written.file.meta.index,
            bytes = written.plain_bytes,
            elapsed_ms = clock::ms(clock::boot().saturating_sub(begun)),
            "snapshot written"
        );
        Ok(stored_snapshot(self.stored.fs(), written.file, None)?)
    }

    /// Requests a new snapshot: a peer needs a newer one, or the newest is damaged.
    pub(crate) fn request_new(&self) {
        self.is_requested.store(true, Ordering::Release);
    }

    /// Whether another snapshot was requested since the last call.
    pub(crate) fn take_request(&self) -> bool {
        self.is_requested.swap(false, Ordering::AcqRel)
    }

    /// Rereads and verifies the newest file. Blocks.
    pub(crate) fn verify_newest(&self) -> Result<(), ReadSnapshotError> {
        self.stored.verify_newest()
    }

    /// Wraps `write`, which is one step in storing an incoming snapshot, so that it is timed. The time
    /// runs from now until the step has run or is dropped.
    pub(crate) fn timed<T, W: FnOnce() -> T>(&self, write: W) -> impl FnOnce() -> T + use<T, W> {
        let mut running = self.writing_since.lock();
        // If an earlier write is still running, keep its start time. A write that hangs outlives its
        // call, and the next write must not hide the hang.
        let since = running.upgrade().unwrap_or_else(|| Arc::new(clock::boot()));
        *running = Arc::downgrade(&since);
        move || {
            let written = write();
            drop(since);
            written
        }
    }

    /// If the running write of an incoming snapshot hangs, returns how long it has taken so far. The
    /// log is idle meanwhile, so its flushes would not show the hang. Times too short to count as a
    /// hang are not reported. They say little about the disk, because the write also spends time
    /// building the state.
    pub(crate) fn hangs_for(&self, now: Duration) -> Option<Duration> {
        let since = self.writing_since.lock().upgrade()?;
        Some(now.saturating_sub(*since)).filter(|time| *time >= FLUSH_HANGS_AFTER)
    }

    /// Creates the file for an incoming snapshot. Blocks.
    pub(crate) fn receive(&self) -> Result<IncomingSnapshot, SnapshotError> {
        Ok(IncomingSnapshot {
            file: self.stored.receive()?,
            fs: Arc::clone(self.stored.fs()),
        })
    }

    /// The index up to which the log may be purged.
    pub(crate) fn purgeable(&self) -> Option<u64> {
        self.stored.purgeable()
    }
}

/// A snapshot that is being received. If it is dropped unfinished, its file is removed.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    file: snapshot::Incoming,
    fs: Arc<dyn FileSystem>,
}

impl IncomingSnapshot {
    /// Appends bytes to the file. This call blocks.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        Ok(self.file.append(bytes)?)
    }

    /// Verifies the whole file, checks that it is the announced snapshot, and makes it durable.
    /// This call blocks.
    pub(crate) fn finish(
        self,
        announced: &RaftSnapshotMeta,
    ) -> Result<StoredSnapshot, SnapshotError> {
        let is_announced = |meta: &snapshot::SnapshotMeta, _: &State| {
            applied_of(meta).is_ok_and(|applied| openraft_meta(&applied, meta) == *announced)
        };
        let (file, state) = self.file.finish(is_announced)?;
        Ok(stored_snapshot(&self.fs, file, Some(state))?)
    }
}
