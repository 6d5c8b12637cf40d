//! Full snapshots of the state as files: written here, read back at start, and sent to and
//! received from peers as they are.
//!
//! # Guarantees
//!
//! - A file has its final name only once all of it is on the disk.
//! - A file is either read back exactly as it was written, or refused with an error that names it.
//!   The state that is read back has the hash of the state that was written.
//! - Two intact files are kept, and [`Snapshots::purgeable`] is never above the earlier one's index:
//!   if the newer one is damaged, the earlier one and the log still yield the state.
//! - Rows are streamed: neither writing nor reading holds an encoded snapshot in memory. Writing
//!   syncs a MiB at a time, and lets the caller pause in between.
//!
//! # Files
//!
//! A snapshot is named `snapshot-<index, 20 digits>-<term, 20 digits>`, so that the newest is the
//! last in byte order. `snapshot-temp-<number>.tmp` is incomplete, and removed by
//! [`Snapshots::open`]. Numbers are little-endian.
//!
//! | bytes | what |
//! | --- | --- |
//! | 8 | magic `EPOCHSNP` |
//! | 4 | the state's format |
//! | 8 | index of the last entry applied |
//! | 8 | its term |
//! | 4 | length of the opaque part, at most 256 KiB |
//! | | the opaque part |
//! | | one zstd frame: the rows |
//! | 32 | SHA-256 of everything before |
//!
//! Each row is its length (4 bytes) and a protobuf message: first the state's header, which
//! counts the others and has the state's hash, then all rows in the order of their keys. The frame ends
//! with the last row, and the file with the SHA-256.

mod backup;
mod body;
mod chunks;
mod error;
mod folder;
pub(crate) mod header;
pub(crate) mod read;
mod receive;
mod snapshots;
mod temp_file;
#[cfg(test)]
mod tests;
mod write;

use std::path::PathBuf;

use bytes::Bytes;

pub use backup::Backup;
pub use chunks::{CHUNK_BYTES, Chunks, chunks};
pub use error::{DamageKind, FolderError, ReadSnapshotError, WriteSnapshotError};
pub use folder::files;
pub use read::{load, verify};
pub use receive::Incoming;
pub use snapshots::{KEPT, Snapshots};
pub use write::{Written, write};

/// Largest opaque part, in bytes: enough for a membership far larger than any in use.
pub const META_BYTES_MAX: usize = 256 << 10;
/// The size limit of a snapshot file, in bytes. It keeps a peer that never stops sending from
/// filling the disk. A state with four million grants and a million waits takes less, even
/// uncompressed and with the longest names and metadata.
pub const FILE_BYTES_MAX: u64 = 16 << 30;

/// Identifies the state that a snapshot holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Index of the last entry applied; 0 when there is none.
    pub index: u64,
    /// The term of the last entry applied.
    pub term: u64,
    /// The consensus layer's own data (log id, membership), which this crate does not interpret. At
    /// most [`META_BYTES_MAX`].
    pub opaque: Bytes,
}

/// A snapshot on disk. It was intact when it was last read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The file's path.
    pub path: PathBuf,
    /// Which state the file holds.
    pub meta: SnapshotMeta,
}
