//! Receiving a snapshot from a peer.
//!
//! A thread builds the state while the bytes arrive. That takes seconds for each million rows, and
//! if the receiver is needed for a quorum, nothing is granted until it is done.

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

/// How many chunks may wait for the loading thread: enough to keep it busy while the next chunk
/// arrives.
const QUEUED_CHUNKS_MAX: usize = 4;

/// A snapshot that is being received, with its bytes in order. If it is dropped before
/// [`Incoming::finish`], it leaves no file behind.
#[derive(Debug)]
pub struct Incoming {
    temp: TempFile,
    snapshots: Snapshots,
    /// Sends chunks to the loading thread. Dropping the sender ends that thread.
    chunks: mpsc::SyncSender<Bytes>,
    loading: JoinHandle<Result<(State, SnapshotMeta), DamageKind>>,
}

impl Snapshots {
    /// Starts receiving a peer's snapshot.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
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
    /// Fails if the snapshot exceeds [`FILE_BYTES_MAX`], or on an I/O error. The transfer cannot
    /// continue then.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), WriteSnapshotError> {
        let length = self.temp.length().checked_add(bytes.len() as u64);
        if length.is_none_or(|length| length > FILE_BYTES_MAX) {
            return Err(WriteSnapshotError::TooLarge);
        }
        // Ignore a send error: the thread ends early if it finds damage, which `finish` then
        // reports.
        drop(self.chunks.send(Bytes::copy_from_slice(bytes)));
        self.temp
            .append(bytes)
            .map(drop)
            .map_err(in_folder(&self.snapshots))
    }

    /// Checks all received bytes, checks with `announced` that this is the expected snapshot,
    /// stores it under its final name, and removes earlier ones. The state is built before the file
    /// is stored, so the node never keeps a file that it could not load at its next start.
    ///
    /// # Errors
    /// Fails if the snapshot is damaged or not the announced one, or on an I/O error while writing;
    /// no file is left behind then. Also fails if the earlier snapshots cannot be removed.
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
