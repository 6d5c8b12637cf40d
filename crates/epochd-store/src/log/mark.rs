//! The file `synced`, which holds the number of the last synced frame.
//!
//! The file is written after each flush, but is not synced with it. So its number may lag behind
//! the log, but is never ahead. A log that ends before this number has lost acknowledged frames.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Buf as _;

use super::error::DiskContext as _;
use super::{DiskError, OpenError};
use crate::durable_file::{read_bounded, write_durably};
use crate::fs::{File, FileSystem};

pub(super) const MARK_NAME: &str = "synced";

const SLOT_BYTES: usize = 512;
const FILE_BYTES: usize = 2 * SLOT_BYTES;
const MAGIC_AND_VERSION: [u8; 8] = *b"EPSM\x01\0\0\0";
const RECORD_BYTES: usize = 20;

/// Writes the file `synced`.
#[derive(Debug)]
pub(super) struct SyncedMark {
    path: PathBuf,
    file: Arc<dyn File>,
}

/// Syncs the file `synced`. Call it about every second, from any thread. A sync and an append never
/// wait for each other.
#[derive(Clone, Debug)]
pub struct MarkSyncer(Arc<dyn File>);

impl MarkSyncer {
    /// Makes the last written frame number durable.
    ///
    /// # Errors
    /// Returns any I/O error from the disk. The process must then exit, as after a failed write of
    /// the log.
    pub fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    /// Rewrites one byte with its own value, and syncs. That takes as long as a small flush, so it
    /// can be used to time the disk.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
    pub fn rewrite_and_sync(&self) -> io::Result<()> {
        // Write into the padding of the second slot, because in a new file only the first slot is
        // valid.
        self.0.write_at(&[0], FILE_BYTES as u64 - 1)?;
        self.sync()
    }
}

impl SyncedMark {
    /// Creates the file durably, with frame number 0.
    pub(super) fn create(fs: &dyn FileSystem, folder: &Path) -> Result<(), DiskError> {
        let path = folder.join(MARK_NAME);
        let mut bytes = [0; FILE_BYTES];
        bytes[..RECORD_BYTES].copy_from_slice(&encode(0));
        write_durably(fs, &path, &bytes).during("create", &path)
    }

    /// Opens the file, then writes and syncs `frame`, the log's last frame number. The file has two
    /// slots. If the previous process died while it was writing a slot, that was the slot that
    /// `frame` uses, and it may be torn. That slot must be valid on disk again before the other
    /// slot is written, or a second crash could leave both invalid.
    pub(super) fn open(fs: &dyn FileSystem, folder: &Path, frame: u64) -> Result<Self, DiskError> {
        let path = folder.join(MARK_NAME);
        let file = fs.open(&path).during("open", &path)?;
        let mark = Self { path, file };
        mark.write(frame)?;
        mark.file.sync_data().during("sync", &mark.path)?;
        Ok(mark)
    }

    /// The frame number in the file; `None` if there is no such file.
    pub(super) fn read(fs: &dyn FileSystem, folder: &Path) -> Result<Option<u64>, OpenError> {
        let path = folder.join(MARK_NAME);
        let bytes = match read_bounded(fs, &path, FILE_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.during("read", &path)?,
        };
        // A crash can damage the slot being written, but never the other one.
        let frame = bytes.chunks(SLOT_BYTES).filter_map(decode).max();
        let damaged = || OpenError::damaged(&path, 0, "the number of the last synced frame");
        frame.map(Some).ok_or_else(damaged)
    }

    /// Records that `frame` is synced. Consecutive numbers go to different slots.
    pub(super) fn write(&self, frame: u64) -> Result<(), DiskError> {
        let offset = frame % 2 * SLOT_BYTES as u64;
        let written = self.file.write_at(&encode(frame), offset);
        written.during("write to", &self.path)
    }

    pub(super) fn syncer(&self) -> MarkSyncer {
        MarkSyncer(Arc::clone(&self.file))
    }
}

fn encode(frame: u64) -> [u8; RECORD_BYTES] {
    let mut bytes = [0; RECORD_BYTES];
    bytes[..8].copy_from_slice(&MAGIC_AND_VERSION);
    bytes[8..16].copy_from_slice(&frame.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[..16]);
    bytes[16..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn decode(slot: &[u8]) -> Option<u64> {
    let frame = slot.get(8..16)?.get_u64_le();
    slot.starts_with(&encode(frame)).then_some(frame)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimFs;

    #[test]
    fn the_higher_valid_slot_counts() {
        let fs = SimFs::new(1);
        let folder = Path::new("/log");
        fs.create_folder(folder).unwrap();
        let path = folder.join(MARK_NAME);
        let read = || SyncedMark::read(&fs, folder);
        assert_eq!(read().unwrap(), None);
        SyncedMark::create(&fs, folder).unwrap();
        for frame in 1..=5 {
            let mark = SyncedMark::open(&fs, folder, frame).unwrap();
            mark.syncer().rewrite_and_sync().unwrap();
            assert_eq!(read().unwrap(), Some(frame));
        }
        fs.overwrite(&path, SLOT_BYTES as u64 + 9, &[1]).unwrap();
        assert_eq!(read().unwrap(), Some(4));
        fs.overwrite(&path, 9, &[1]).unwrap();
        assert!(matches!(read(), Err(OpenError::Damaged { file, .. }) if file == path));
    }
}
