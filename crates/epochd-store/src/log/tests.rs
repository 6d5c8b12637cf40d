//! Tests the log as a whole. This file has the shared fixtures and the tests of ordinary use, and
//! its modules cover the other subjects.

mod crashes;
mod damage;
mod disk_faults;
mod filling;
mod golden;
mod inspection;
mod model;
mod sample;
mod tail;

use std::ops::Range;

use parking_lot::Mutex;

use super::format::SECTOR;
use super::segment::{segment_number, segment_path};
use super::*;
use crate::{DiskFault, LockError, RealFs, Repeat, SimFs};

/// Small limits, so that a few entries fill several segments, and most reads go to the disk.
const SMALL: LogOptions = LogOptions {
    segment_bytes_max: 4 << 10,
    cache_bytes_max: 1 << 10,
};

fn folder() -> &'static Path {
    Path::new("/log")
}

fn open(fs: &SimFs) -> Result<Log, OpenError> {
    Log::open(fs.shared(), folder(), SMALL)
}

fn new_log() -> (SimFs, Log) {
    let fs = SimFs::new(1);
    let log = open(&fs).unwrap();
    (fs, log)
}

/// An entry of `len` bytes whose contents depend on its index.
fn entry(index: u64, len: usize) -> (u64, Bytes) {
    (index, Bytes::from(vec![index.to_le_bytes()[0] | 1; len]))
}

fn entries(range: Range<u64>, len: usize) -> Vec<(u64, Bytes)> {
    range.map(|index| entry(index, len)).collect()
}

fn all(log: &Log) -> Vec<(u64, Bytes)> {
    log.reader.read(0..u64::MAX, u64::MAX).unwrap()
}

fn segments(fs: &SimFs) -> Vec<PathBuf> {
    let names = fs.list(folder()).unwrap();
    let numbers = names.iter().filter_map(|name| segment_number(name));
    numbers.map(segment).collect()
}

fn segment(number: u64) -> PathBuf {
    segment_path(folder(), number)
}

fn purged(index: u64) -> Purged {
    let log_id = Bytes::copy_from_slice(&index.to_be_bytes());
    Purged { index, log_id }
}

fn torn_tail(fs: &SimFs) -> Option<TornTail> {
    inspect(fs, folder()).unwrap().0.torn_tail
}

#[test]
fn a_refused_write_leaves_the_log_usable() {
    let (_, mut log) = new_log();
    log.append(&entries(0..2, 5)).unwrap();
    for indices in [[1, 2], [3, 4], [2, 4]] {
        let refused = log.append(&indices.map(|index| entry(index, 5)));
        assert!(matches!(refused, Err(LogWriteError::NotConsecutive { .. })));
    }
    let refused = log.append(&[entry(2, ENTRY_BYTES_MAX + 1)]);
    assert!(matches!(refused, Err(LogWriteError::TooLarge { .. })));
    let refused = log.save_vote(vec![0; OPAQUE_BYTES_MAX + 1].into());
    assert!(matches!(refused, Err(LogWriteError::TooLarge { .. })));
    log.purge_to(0, "id".into()).unwrap();
    let refused = log.truncate_from(0);
    assert!(matches!(refused, Err(LogWriteError::Purged { .. })));
    log.append(&entries(2..4, 5)).unwrap();
    assert_eq!(all(&log), entries(1..4, 5));
}

#[test]
fn reads_stop_at_the_byte_limit_but_return_at_least_one_entry() {
    let (_, mut log) = new_log();
    log.append(&entries(0..40, 100)).unwrap();
    let read = |range, bytes_max| log.reader.read(range, bytes_max).unwrap();
    assert_eq!(read(5..30, 350), entries(5..8, 100));
    assert_eq!(read(39..80, 1), entries(39..40, 100));
    assert_eq!(read(0..1, 0), entries(0..1, 100));
    assert_eq!(read(40..50, 1_000), []);
}

#[test]
fn a_large_append_is_split_into_several_frames() {
    let (fs, mut log) = new_log();
    let large = entries(0..20, ENTRY_BYTES_MAX);
    log.append(&large).unwrap();
    // Each of the two oversized frames has a segment of its own.
    assert_eq!(segments(&fs).len(), 2);
    drop(log);
    assert_eq!(all(&open(&fs).unwrap()), large);
}

#[test]
fn a_purge_removes_the_segments_that_hold_no_entry_any_more() {
    let (fs, mut log) = new_log();
    log.append(&entries(0..10, 300)).unwrap();
    log.append(&entries(10..20, 300)).unwrap();
    // This record is in the second segment, and removes entries of the first.
    log.truncate_from(4).unwrap();
    log.append(&entries(4..8, 200)).unwrap();
    log.append(&entries(8..18, 300)).unwrap();
    log.purge_to(5, "five".into()).unwrap();
    assert_eq!(segments(&fs)[0], segment(3));
    drop(log);
    let mut log = open(&fs).unwrap();
    assert_eq!(
        all(&log),
        [entries(6..8, 200), entries(8..18, 300)].concat()
    );
    log.purge_to(99, "from a snapshot".into()).unwrap();
    assert_eq!(segments(&fs).len(), 1);
}

#[test]
fn a_purge_leaves_it_to_the_caller_to_close_the_deleted_segments() {
    let (fs, mut log) = new_log();
    let first = Arc::downgrade(&log.active.file.handle);
    log.append(&entries(0..10, 300)).unwrap();
    log.append(&entries(10..20, 300)).unwrap();
    let deleted = log.purge_to(19, "last".into()).unwrap();
    assert!(!segments(&fs).contains(&segment(1)));
    assert_eq!(first.strong_count(), 1);
    drop(deleted);
    assert_eq!(first.strong_count(), 0);
}

#[test]
fn a_log_has_one_owner_at_a_time_and_readers_do_not_count() {
    let (fs, log) = new_log();
    let refused = open(&fs).unwrap_err();
    assert!(matches!(refused, OpenError::Locked(LockError::Held(_))));
    let _reader = log.reader();
    drop(log);
    open(&fs).unwrap();
}

#[test]
fn settings_out_of_bounds_are_refused() {
    for segment_bytes_max in [0, u64::MAX] {
        let mut options = SMALL;
        options.segment_bytes_max = segment_bytes_max;
        let refused = Log::open(SimFs::new(1).shared(), folder(), options).unwrap_err();
        assert!(matches!(refused, OpenError::Option { .. }), "{refused}");
    }
}

#[test]
fn a_reader_works_during_a_flush_and_sees_only_synced_entries() {
    let reader: Arc<Mutex<Option<LogReader>>> = Arc::default();
    let in_hook = Arc::clone(&reader);
    let fs = SimFs::new(1).with_sync_hook(move |file| {
        if let Some(reader) = in_hook.lock().take() {
            assert_eq!(reader.read(0..9, u64::MAX).unwrap(), entries(0..5, 400));
        }
        file.sync_all()
    });
    let mut log = Log::open(fs, folder(), SMALL).unwrap();
    log.append(&entries(0..5, 400)).unwrap();
    *reader.lock() = Some(log.reader());
    log.append(&[entry(5, 400)]).unwrap();
    assert!(reader.lock().is_none(), "the hook did not run");
    assert_eq!(log.last_index(), Some(5));
}
