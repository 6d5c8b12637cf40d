//! Receiving a snapshot from a peer.
//!
//! A thread builds the state while the bytes arrive. That takes seconds for each million rows, and
//! where the receiver is needed for a quorum, nothing is granted until it is done.

use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::{io, panic};

use bytes::Bytes;
use epochd_machine::State;

use super::body::HashedReader;
use super::error::{DamageKind, WriteSnapshotError};
use super::read::load_body;
use super::temp_file::TempFile;
use super::{FILE_BYTES_MAX, SnapshotFile, SnapshotMeta, Snapshots};

/// Chunks that wait for the loading thread: enough to keep it busy while the next one is on its way.
const QUEUED_CHUNKS_MAX: usize = 4;

/// A snapshot that is arriving: takes its bytes in order. Dropped before [`Incoming::finish`], it
/// leaves nothing.
#[derive(Debug)]
pub struct Incoming {
    temp: TempFile,
    snapshots: Snapshots,
    /// Dropping it ends the loading thread.
    chunks: mpsc::SyncSender<Bytes>,
    loading: JoinHandle<Result<(State, SnapshotMeta), DamageKind>>,
}

impl Snapshots {
    /// Starts receiving a peer's snapshot.
    ///
    /// # Errors
    /// What the disk reports.
    pub fn receive(&self) -> Result<Incoming, WriteSnapshotError> {
        Incoming::begin(self.clone())
    }
}

impl Incoming {
    fn begin(snapshots: Snapshots) -> Result<Self, WriteSnapshotError> {
        let fs = Arc::clone(snapshots.fs());
        let temp = TempFile::create(fs, snapshots.folder()).map_err(in_folder(&snapshots))?;
        let (chunks, queued) = mpsc::sync_channel(QUEUED_CHUNKS_MAX);
        let loading = thread::Builder::new()
            .name("snapshot-load".to_owned())
            .spawn(|| load_body(HashedReader::new(queued.into_iter().map(Ok))))
            .map_err(in_folder(&snapshots))?;
        Ok(Self {
            temp,
            snapshots,
            chunks,
            loading,
        })
    }

    /// Adds the bytes that come next; each MiB is synced, so that no long sync comes at the end.
    /// Blocks while the loading thread is behind.
    ///
    /// # Errors
    /// More than [`FILE_BYTES_MAX`], or what the disk reports. The transfer has then failed.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), WriteSnapshotError> {
        let length = self.temp.length().checked_add(bytes.len() as u64);
        if length.is_none_or(|length| length > FILE_BYTES_MAX) {
            return Err(WriteSnapshotError::TooLarge);
        }
        // The thread ends early at damage, which `finish` reports.
        drop(self.chunks.send(Bytes::copy_from_slice(bytes)));
        self.temp
            .append(bytes)
            .map(drop)
            .map_err(in_folder(&self.snapshots))
    }

    /// Checks all received bytes, asks whether it is the announced snapshot, stores it under its
    /// final name, and removes older ones. The state is built first, so no file is kept that a start
    /// could not load.
    ///
    /// # Errors
    /// It is not a whole snapshot or not `announced`, or what the disk reports while writing:
    /// nothing is left then. Or the older ones cannot be removed.
    pub fn finish(
        self,
        announced: impl FnOnce(&SnapshotMeta, &State) -> bool,
    ) -> Result<(SnapshotFile, State), WriteSnapshotError> {
        drop(self.chunks);
        let loaded = self.loading.join();
        let loaded = loaded.unwrap_or_else(|cause| panic::resume_unwind(cause));
        let (state, meta) = loaded.map_err(WriteSnapshotError::Received)?;
        if !announced(&meta, &state) {
            return Err(WriteSnapshotError::Another);
        }
        let file = self
            .temp
            .keep(self.snapshots.folder(), &meta)
            .map_err(in_folder(&self.snapshots))?;
        self.snapshots.tidy()?;
        Ok((file, state))
    }
}

fn in_folder(snapshots: &Snapshots) -> impl FnOnce(io::Error) -> WriteSnapshotError {
    let folder = snapshots.folder().to_path_buf();
    |source| WriteSnapshotError::Io { folder, source }
}
