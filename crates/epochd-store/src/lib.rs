//! What is on a node's disk: the Raft log with the vote, snapshots, the state cache and the history.
//!
//! Architecture invariant: this crate knows no consensus library and no async runtime. Calls block.
//! Votes and log ids are opaque bytes, and rows are bytes with keys: `epochd-machine` defines their
//! form.
//!
//! | Subject | File | Holds |
//! | --- | --- | --- |
//! | Raft's log | `log.rs`, `log/` | [`Log`]: entries, vote and purge point in checksummed segments. A change is on the disk when its call returns. [`inspect_log`] only reads. |
//! | The state | `snapshot.rs`, `snapshot/` | The whole state as a file, for starts, lagging peers, backups and purging the log. |
//! | | `state_cache.rs`, `state_cache/` | What has changed since a snapshot, in sled, for fast starts. On disk it is named "checkpoint". Feature `state-cache`. |
//! | | `recovery.rs` | Finds the newest state at start, and checks that the log continues it. Feature `state-cache`. |
//! | | `backup_folder.rs` | [`BackupFolder`]: scheduled backups, of which the newest are kept. |
//! | | `format.rs` | [`readable`]: the formats that this program reads. |
//! | The history | `history.rs`, `history/` | This node's leaves of the history of grants, in compressed segments with an index: writing, searching, pruning, and filling gaps. |
//! | Files | `fs.rs`, `real_fs.rs` | [`FileSystem`] and [`File`]: the few operations that a simulated disk must offer; [`RealFs`]. |
//! | | `durable_file.rs` | Small files that are replaced atomically ([`write_durably`]), also with a hash that shows damage ([`write_sealed`]). |
//! | | `folder_lock.rs` | [`FolderLock`]: one process at a time in a data folder. |
//! | | `advice.rs` | [`HOW_TO_REPLACE`]: what every message about a lost disk advises. |
//! | Tests | `sim_fs.rs`, `sim_fs/` | A disk in memory, which loses at a crash what a real one may lose. Feature `sim`. |
//! | | `testing.rs`, `testing/` | States, random batches and damage for this crate's tests. |

mod advice;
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

pub use advice::HOW_TO_REPLACE;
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
