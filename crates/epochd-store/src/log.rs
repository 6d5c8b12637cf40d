//! The segment log: entries, vote and purge point on disk, in checksummed frames.
//!
//! # Promises
//!
//! - A call that changes the log returns `Ok` only after the change is synced (`fdatasync`). The
//!   exception is [`Log::save_committed`], which is lazy.
//! - After any crash, either everything acknowledged is there, or opening fails and names the file,
//!   the offset and what it expected. One loss is undetectable: a disk drops whole synced frames at
//!   the very end of the log, newer than the last sync of the file `synced`.
//! - After a failed write the log is *poisoned*: every later call fails, because only reopening can
//!   tell what the disk holds. The process must exit.
//! - Memory: 32 bytes for each unpurged entry, the cache, and one frame of at most 16 MiB.
//!
//! # Files
//!
//! A log folder holds consecutively numbered segments `log-<number, 20 digits>`, the file `synced`,
//! and `LOCK`, which keeps other processes out. Files named `*.tmp` are incomplete; opening removes
//! them. A new segment gets its name only after its head is synced, and receives frames only after
//! the folder is synced. Segments are removed lowest first, with a folder sync after each.
//!
//! The module `format` describes the bytes.
//!
//! # Opening
//!
//! Segments are read in order. These are refused:
//!
//! - a gap in segment, frame or entry numbers, or a first entry above the purge point + 1;
//! - a segment head that does not restate the vote and the purge point;
//! - a completely written frame that fails its checks;
//! - a log that ends before the frame number in `synced`;
//! - anything but zeros after a segment's last valid frame.
//!
//! The exception to the last rule is a *torn write* in the last segment: any subset of the sectors
//! of the one frame that was being written at a crash. It was never acknowledged, and is zeroed.
//!
//! [`inspect`] runs the same checks and changes nothing.
//!
//! # Filling ahead
//!
//! A flush that grows a file costs the disk a second write, so [`ZeroFiller`] writes zeros ahead of
//! the log's end. It never overwrites a frame: both reserve their range under one lock. A crash may
//! undo any part of the filling. That leaves zeros or a shorter file, and both are a clean end.

mod error;
mod fill;
mod format;
mod index;
mod inspect;
mod mark;
mod options;
mod reader;
mod record;
mod repair;
mod report;
mod scan;
mod segment;
mod segment_reader;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

pub use self::error::{DiskError, LogWriteError, OpenError, ReadError};
pub use self::fill::ZeroFiller;
pub use self::inspect::inspect;
pub use self::mark::MarkSyncer;
pub use self::options::LogOptions;
pub use self::reader::LogReader;
pub use self::report::{LogReport, SegmentReport, TornTail};
pub use self::segment::has_log;

use self::error::DiskContext as _;
use self::fill::FillState;
use self::format::{FrameLink, PAYLOAD_BYTES_MAX};
use self::mark::SyncedMark;
use self::record::{
    ENTRIES_HEAD_BYTES, ENTRY_HEAD_BYTES, SegmentHead, put_committed, put_entries, put_purge,
    put_truncate, put_vote,
};
use self::scan::LogScan;
use self::segment::{ActiveSegment, SegmentFile};
use crate::folder_lock::FolderLock;
use crate::fs::FileSystem;

/// Largest entry, in bytes.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Largest vote, log id or committed mark, in bytes.
pub const OPAQUE_BYTES_MAX: usize = 4 << 10;

/// Entry bytes in one frame. Leaves room for a committed mark in the same frame.
const FRAME_ENTRY_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 2 * OPAQUE_BYTES_MAX;

/// A log's purge point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Purged {
    /// The highest purged index.
    pub index: u64,
    /// The caller's log id for that index.
    pub log_id: Bytes,
}

/// The segment files that a purge has deleted but that are still open. Dropping this value closes
/// them and frees their disk blocks, which can take over a second per GiB. So a caller that has
/// writes to do should drop it on another thread.
#[derive(Debug, Default)]
pub struct DeletedSegments(Vec<SegmentFile>);

/// One node's log and vote. Calls block until the disk has answered.
#[derive(Debug)]
pub struct Log {
    fs: Arc<dyn FileSystem>,
    folder: PathBuf,
    options: LogOptions,
    reader: LogReader,
    active: ActiveSegment,
    filler: ZeroFiller,
    mark: SyncedMark,
    vote: Option<Bytes>,
    committed: Option<Bytes>,
    /// Whether `committed` has changed since the last flush.
    committed_is_dirty: bool,
    _lock: FolderLock,
}

impl Log {
    /// Opens the log in `folder`. A missing or empty folder becomes an empty log.
    ///
    /// # Errors
    /// [`OpenError`] says what is wrong, where, and what to do.
    pub fn open(
        fs: Arc<dyn FileSystem>,
        folder: &Path,
        options: LogOptions,
    ) -> Result<Self, OpenError> {
        options.check()?;
        let disk = fs.as_ref();
        let lock = FolderLock::acquire(disk, folder)?;
        let mut scan = LogScan::of(disk, folder, options.cache_bytes_max)?;
        for path in &scan.report.incomplete {
            disk.remove(path).during("remove", path)?;
            tracing::info!(file = %path.display(), "removed a file left incomplete by a crash");
        }
        if scan.report.synced.is_none() {
            SyncedMark::create(disk, folder)?;
        }
        let active = match scan.last {
            Some(last) => repair::reopen(disk, last, scan.report.torn_tail.as_ref())?,
            None => {
                let head = SegmentHead::empty(1, 0);
                let first = ActiveSegment::create(disk, folder, &head, FrameLink::default())?;
                scan.index.add_segment(first.number, first.file.clone());
                first
            }
        };
        // The previous process may have died between renaming a segment and syncing the folder.
        disk.sync_folder(folder).during("sync", folder)?;
        let mark = SyncedMark::open(disk, folder, active.last_frame.number)?;
        let reader = LogReader::new(scan.index);
        let fill = FillState::new(disk, &active)?;
        let log = Self {
            fs,
            folder: folder.to_path_buf(),
            options,
            filler: ZeroFiller::new(fill, options.segment_bytes_max, reader.clone()),
            reader,
            active,
            mark,
            vote: scan.report.vote,
            committed: scan.report.committed,
            committed_is_dirty: false,
            _lock: lock,
        };
        log.remove_unused_segments()?;
        Ok(log)
    }

    /// A handle that reads this log from other threads. It does not keep the folder locked.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// A handle that syncs the file `synced`, so that opening detects a log that has lost its end.
    #[must_use]
    pub fn mark_syncer(&self) -> MarkSyncer {
        self.mark.syncer()
    }

    /// A handle that fills the last segment with zeros ahead, which makes flushes faster.
    #[must_use]
    pub fn zero_filler(&self) -> ZeroFiller {
        self.filler.clone()
    }

    /// Appends consecutive entries and syncs them, in one flush for each 16 MiB. The first must
    /// follow the log's last entry. In an empty log it follows the purge point, or has index 0.
    ///
    /// # Errors
    /// Returns [`LogWriteError`]. After an error no entry is acknowledged, though some may be on
    /// disk.
    pub fn append(&mut self, entries: &[(u64, Bytes)]) -> Result<(), LogWriteError> {
        self.check_poisoned()?;
        let mut expected = self.reader.index().next();
        for &(found, ref payload) in entries {
            if found != expected {
                return Err(LogWriteError::NotConsecutive { expected, found });
            }
            expected = index_after(found)?;
            check_size("log entry", payload, ENTRY_BYTES_MAX)?;
        }
        let mut rest = entries;
        while let Some((first, _)) = rest.first() {
            let (framed, later) = rest.split_at(entries_in_next_frame(rest));
            rest = later;
            let mut payload = Vec::with_capacity(framed.iter().map(entry_bytes).sum());
            let offsets = put_entries(&mut payload, *first, framed);
            let frame_offset = self.flush(payload)?;
            let mut index = self.reader.index_mut();
            for ((_, entry), at) in framed.iter().zip(offsets) {
                index.push(self.active.number, frame_offset, at, entry.clone());
            }
        }
        Ok(())
    }

    /// Replaces the vote and syncs it.
    ///
    /// # Errors
    /// Returns [`LogWriteError`]. After an error the caller must not act on the vote.
    pub fn save_vote(&mut self, vote: Bytes) -> Result<(), LogWriteError> {
        check_size("vote", &vote, OPAQUE_BYTES_MAX)?;
        let mut payload = Vec::new();
        put_vote(&mut payload, &vote);
        self.flush(payload)?;
        self.vote = Some(vote);
        Ok(())
    }

    /// The vote last saved.
    #[must_use]
    pub fn vote(&self) -> Option<Bytes> {
        self.vote.clone()
    }

    /// Durably removes entry `from` and all later ones, if there are any.
    ///
    /// # Errors
    /// [`LogWriteError`]
    pub fn truncate_from(&mut self, from: u64) -> Result<(), LogWriteError> {
        let purged = self.purged().map(|purged| purged.index);
        if let Some(purged) = purged.filter(|purged| from <= *purged) {
            return Err(LogWriteError::Purged { from, purged });
        }
        if from >= self.reader.index().next() {
            return self.check_poisoned();
        }
        let mut payload = Vec::new();
        put_truncate(&mut payload, from);
        self.flush(payload)?;
        self.reader.index_mut().truncate(from);
        Ok(())
    }

    /// Durably removes all entries up to and including `index`, stores `log_id` for it, and deletes
    /// the segments that are no longer needed. If `index` is beyond the last entry, the next entry
    /// follows `index`. Does nothing if the log is already purged that far.
    ///
    /// # Errors
    /// [`LogWriteError`]
    pub fn purge_to(
        &mut self,
        index: u64,
        log_id: Bytes,
    ) -> Result<DeletedSegments, LogWriteError> {
        check_size("log id", &log_id, OPAQUE_BYTES_MAX)?;
        index_after(index)?;
        if self.purged().is_some_and(|purged| index <= purged.index) {
            self.check_poisoned()?;
            return Ok(DeletedSegments::default());
        }
        let purged = Purged { index, log_id };
        let mut payload = Vec::new();
        put_purge(&mut payload, &purged);
        self.flush(payload)?;
        self.reader.index_mut().purge(purged);
        self.remove_unused_segments()
            .map_err(|error| self.poison(error))
    }

    /// Replaces the committed mark. It is written with the next flush, so a crash may bring back an
    /// earlier one.
    ///
    /// # Errors
    /// [`LogWriteError`]
    pub fn save_committed(&mut self, committed: Bytes) -> Result<(), LogWriteError> {
        self.check_poisoned()?;
        check_size("committed mark", &committed, OPAQUE_BYTES_MAX)?;
        self.committed_is_dirty |= self.committed.as_ref() != Some(&committed);
        self.committed = Some(committed);
        Ok(())
    }

    /// The committed mark last saved; after a crash, perhaps an earlier one.
    #[must_use]
    pub fn committed(&self) -> Option<Bytes> {
        self.committed.clone()
    }

    /// The purge point, if the log was ever purged.
    #[must_use]
    pub fn purged(&self) -> Option<Purged> {
        self.reader.purged()
    }

    /// Index of the last entry, if there is one.
    #[must_use]
    pub fn last_index(&self) -> Option<u64> {
        self.reader.last_index()
    }

    /// Writes and syncs one frame, and returns its offset in the active segment.
    fn flush(&mut self, mut payload: Vec<u8>) -> Result<u32, LogWriteError> {
        self.check_poisoned()?;
        if let Some(committed) = self.committed.as_ref().filter(|_| self.committed_is_dirty) {
            put_committed(&mut payload, committed);
        }
        let written = self.write_frame(&payload);
        let offset = written.map_err(|error| self.poison(error))?;
        self.committed_is_dirty = false;
        // The offset fits in a `u32`, because a frame begins either below `segment_bytes_max` (at
        // most 1 GiB) or right after the segment's head.
        Ok(u32::try_from(offset).unwrap_or(u32::MAX))
    }

    fn write_frame(&mut self, payload: &[u8]) -> Result<u64, DiskError> {
        let is_full = self.active.next_frame(payload).end > self.options.segment_bytes_max;
        // A frame larger than a whole segment gets a segment of its own.
        if is_full && self.active.has_records {
            self.roll()?;
        }
        let range = self.active.next_frame(payload);
        self.filler.reserve(&range);
        self.active.append(payload)?;
        self.mark.write(self.active.last_frame.number)?;
        Ok(range.start)
    }

    /// Begins the next segment.
    fn roll(&mut self) -> Result<(), DiskError> {
        let next_index = self.reader.index().next();
        let head = SegmentHead {
            segment: self.active.number + 1,
            next_index,
            vote: self.vote.clone(),
            purged: self.purged(),
            committed: self.committed.clone(),
        };
        let fs = self.fs.as_ref();
        self.active = ActiveSegment::create(fs, &self.folder, &head, self.active.last_frame)?;
        self.filler.switch_to(FillState::new(fs, &self.active)?);
        let file = self.active.file.clone();
        self.reader.index_mut().add_segment(head.segment, file);
        Ok(())
    }

    /// Removes fully purged segments, lowest first. Each removal is durable before the next: if a
    /// crash undid one but not a later one, the log would have a gap.
    fn remove_unused_segments(&self) -> Result<DeletedSegments, DiskError> {
        let mut deleted = DeletedSegments::default();
        loop {
            let Some((number, path)) = self.reader.index().unused_segment(self.active.number)
            else {
                return Ok(deleted);
            };
            self.fs
                .remove(&path)
                .and_then(|()| self.fs.sync_folder(&self.folder))
                .during("remove", &path)?;
            let removed = self.reader.index_mut().remove_segment(number);
            deleted.0.extend(removed);
        }
    }

    fn check_poisoned(&self) -> Result<(), LogWriteError> {
        if self.reader.is_poisoned() {
            return Err(LogWriteError::Poisoned);
        }
        Ok(())
    }

    fn poison(&self, error: DiskError) -> LogWriteError {
        self.reader.poison();
        error.into()
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.filler.close();
    }
}

/// The index after `index`. Fails at `u64::MAX`, so that every stored index has a successor.
fn index_after(index: u64) -> Result<u64, LogWriteError> {
    let next = index.checked_add(1);
    next.ok_or(LogWriteError::IndexExhausted(index))
}

fn entry_bytes((_, payload): &(u64, Bytes)) -> usize {
    ENTRY_HEAD_BYTES + payload.len()
}

/// How many of `entries` fit into one frame: at least one.
fn entries_in_next_frame(entries: &[(u64, Bytes)]) -> usize {
    let mut bytes = ENTRIES_HEAD_BYTES;
    let fitting = entries.iter().take_while(|entry| {
        bytes += entry_bytes(entry);
        bytes <= FRAME_ENTRY_BYTES_MAX
    });
    fitting.count().max(1)
}

fn check_size(what: &'static str, bytes: &Bytes, max: usize) -> Result<(), LogWriteError> {
    let bytes = bytes.len();
    if bytes > max {
        return Err(LogWriteError::TooLarge { what, bytes, max });
    }
    Ok(())
}
