//! What is on disk: segment log, vote, snapshots, state cache.
//!
//! - [`FileSystem`] and [`File`]: the few file operations everything here is built on, so that a
//!   simulation can stand in for the disk; [`RealFs`] is the real one. With the feature `sim` there is
//!   `SimFs`, which loses at a crash what a disk may lose.
//! - [`FolderLock`]: one process at a time in a data folder.
//! - [`Log`]: entries, vote and purge point in checksummed segment files; every call that changes
//!   it returns only once the change is on the disk.
//!   [`inspect_log`] reads one without changing it.
//! - [`snapshot`]: the whole state as a file, for starts, lagging peers and purging the log.
//! - [`BackupFolder`]: copies of snapshots, of which the newest are kept.
//! - `state_cache`: what has changed since a snapshot, in a table, for fast starts.
//! - [`history`]: the history of grants, in compressed segments with an index.
//! - `recovery`: finds the newest state at start, and checks that the log continues it.
//!   These two need the feature `state_cache`.
//! - [`readable`]: the formats of all this that can be read.
//! - [`write_durably`] and [`read_bounded`]: small files that are replaced atomically;
//!   [`write_sealed`] and [`read_sealed`]: with a hash, so that damage is found.
//!
//! Architecture invariant: this crate knows no consensus library and no async runtime. Calls block.
//! Votes and log ids are opaque bytes, and rows are bytes with keys: their form is `epoch-machine`'s.

mod backup_folder;
mod durable_file;
mod folder_lock;
mod format;
mod fs;
pub mod history;
mod log;
mod real_fs;
#[cfg(any(test, feature = "state-cache"))]
pub mod recovery;
#[cfg(any(test, feature = "sim"))]
mod sim_fs;
pub mod snapshot;
#[cfg(any(test, feature = "state-cache"))]
pub mod state_cache;
#[cfg(test)]
mod testing;

pub use backup_folder::{AddBackupError, BackupFolder};
pub use durable_file::{TEMP_SUFFIX, read_bounded, read_sealed, write_durably, write_sealed};
pub use folder_lock::{FolderLock, LockError};
pub use format::{read_drill_format, readable};
pub use fs::{File, FileSystem, FolderHold};
pub use log::{
    DeletedSegments, DiskError, ENTRY_BYTES_MAX, Log, LogOptions, LogReader, LogReport,
    LogWriteError, MarkSyncer, OPAQUE_BYTES_MAX, OpenError, Purged, ReadError, SegmentReport,
    TornTail, ZeroFiller, has_log, inspect as inspect_log,
};
pub use real_fs::RealFs;
#[cfg(any(test, feature = "sim"))]
pub use sim_fs::{DiskFault, Repeat, SimFs, SplitMix};
