//! Reading entries, concurrently with the writer.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::error::DiskContext as _;
use super::format::{HEADER_BYTES, SECTOR, SECTOR_DATA, strip_sector_ends};
use super::index::{EntryIndex, EntryLocation, EntrySource};
use super::segment::SegmentFile;
use super::{Purged, ReadError};
use crate::fs::read_exact_at;

/// Reads the log from any thread, also during a flush. It sees an append, truncation or purge only
/// after that is synced.
#[derive(Clone, Debug)]
pub struct LogReader {
    /// The index of entries. Its lock is never held during a disk operation.
    index: Arc<RwLock<EntryIndex>>,
    poisoned: Arc<AtomicBool>,
}

impl LogReader {
    pub(super) fn new(index: EntryIndex) -> Self {
        Self {
            index: Arc::new(RwLock::new(index)),
            poisoned: Arc::default(),
        }
    }

    /// The entries of `range` that the log has, in order: as many as fit into `bytes_max` bytes of
    /// payload, but at least one. Purged and future indices are left out without an error.
    ///
    /// # Errors
    /// [`ReadError`]. An entry that does not match its checksum is never returned.
    pub fn read(&self, range: Range<u64>, bytes_max: u64) -> Result<Vec<(u64, Bytes)>, ReadError> {
        if self.is_poisoned() {
            return Err(ReadError::Poisoned);
        }
        let found = self.index().find(range, bytes_max);
        let entries = found.into_iter().map(|(index, source)| match source {
            EntrySource::Cache(payload) => Ok((index, payload)),
            EntrySource::Disk(location, file) => Ok((index, read_entry(index, location, file)?)),
        });
        entries.collect()
    }

    /// Index of the first entry, if there is one.
    #[must_use]
    pub fn first_index(&self) -> Option<u64> {
        let index = self.index();
        (index.first()..index.next()).next()
    }

    /// Index of the last entry, if there is one.
    #[must_use]
    pub fn last_index(&self) -> Option<u64> {
        let index = self.index();
        (index.first()..index.next()).next_back()
    }

    /// The purge point, if the log was ever purged.
    #[must_use]
    pub fn purged(&self) -> Option<Purged> {
        self.index().purged().cloned()
    }

    /// Returns the total payload bytes of the entries from index `from` on. Callers use this number
    /// to decide when a snapshot is due.
    #[must_use]
    pub fn bytes_since(&self, from: u64) -> u64 {
        let index = self.index();
        index.bytes_before(u64::MAX) - index.bytes_before(from)
    }

    pub(super) fn index(&self) -> RwLockReadGuard<'_, EntryIndex> {
        self.index.read()
    }

    pub(super) fn index_mut(&self) -> RwLockWriteGuard<'_, EntryIndex> {
        self.index.write()
    }

    pub(super) fn poison(&self) {
        self.poisoned.store(true, Ordering::Release);
    }

    pub(super) fn is_poisoned(&self) -> bool {
        self.poisoned.load(Ordering::Acquire)
    }
}

/// Reads an entry from disk. Only the sectors that hold the entry are read, not its whole frame.
fn read_entry(index: u64, entry: EntryLocation, file: SegmentFile) -> Result<Bytes, ReadError> {
    let from = HEADER_BYTES + entry.at as usize;
    let len = entry.len as usize;
    let first_sector = from / SECTOR_DATA;
    let skip = from % SECTOR_DATA;
    let offset = u64::from(entry.frame_offset);
    let mut sectors = vec![0; (skip + len).div_ceil(SECTOR_DATA) * SECTOR];
    let start = offset + (first_sector * SECTOR) as u64;
    read_exact_at(file.handle.as_ref(), &mut sectors, start).during("read", &file.path)?;
    let payload = strip_sector_ends(&sectors).slice(skip..skip + len);
    if crc32c::crc32c(&payload) != entry.crc {
        let file = file.path;
        return Err(ReadError::Damaged {
            file,
            offset,
            index,
        });
    }
    Ok(payload)
}
