//! What can go wrong with snapshots, one enum per operation.

use std::io;
use std::path::PathBuf;

use epochd_machine::{DecodeError, LoadError, Unreadable};

use super::{FILE_BYTES_MAX, META_BYTES_MAX};

/// Why a snapshot was not written or not received. No partial file is left behind.
#[derive(Debug, thiserror::Error)]
pub enum WriteSnapshotError {
    /// The opaque part is too long.
    #[error("the opaque part has {0} bytes; at most {META_BYTES_MAX} are allowed")]
    MetaTooLarge(usize),
    /// More was received than a snapshot can have.
    #[error("more than {FILE_BYTES_MAX} bytes were received; the sender is broken")]
    TooLarge,
    /// The received snapshot is intact, but is not the one that was announced.
    #[error("the received snapshot is not the one that was announced")]
    Another,
    /// The received bytes are not an intact snapshot.
    #[error("the received snapshot is incomplete or damaged; it must be sent again")]
    Received(#[source] DamageKind),
    /// The snapshot was written, but the earlier ones could not be cleaned up.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The disk reported an error.
    #[error("cannot write a snapshot in {}; check space and permissions", .folder.display())]
    Io {
        /// The folder.
        folder: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

/// Why a snapshot could not be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read snapshot {}", .path.display())]
pub struct ReadSnapshotError {
    /// The file.
    pub path: PathBuf,
    /// What is wrong.
    pub source: DamageKind,
}

/// Why the snapshot folder cannot be listed or cleaned up.
#[derive(Debug, thiserror::Error)]
#[error("cannot list or delete the snapshots in {}; check permissions and the disk", .folder.display())]
pub struct FolderError {
    /// The folder.
    pub folder: PathBuf,
    /// The I/O error.
    pub source: io::Error,
}

/// What is wrong with a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum DamageKind {
    /// Reading failed, or the file ends too early.
    #[error("it cannot be read to its end")]
    Io(#[from] io::Error),
    /// The magic is missing.
    #[error("it is not a snapshot (if it is compressed, unpack it first, as with gunzip)")]
    Magic,
    /// The snapshot is intact, but has a format that this process cannot read.
    #[error("it is of another format")]
    Format(#[source] Unreadable),
    /// The snapshot's opaque part is too long.
    #[error("its opaque part has {0} bytes; at most {META_BYTES_MAX} are allowed")]
    MetaTooLarge(u64),
    /// The file's name and its header give different log positions.
    #[error("its file name does not match its log position")]
    Name,
    /// The checksum does not match.
    #[error("its SHA-256 checksum does not match")]
    Hash,
    /// A row is too long.
    #[error("it has an oversized row of {0} bytes")]
    RowTooLarge(u32),
    /// A row cannot be decoded.
    #[error("row {number} is malformed")]
    Row {
        /// The row's number, counted from 1. The header is row 0.
        number: u64,
        /// What is wrong with the row.
        source: DecodeError,
    },
    /// The rows do not form a consistent state.
    #[error(transparent)]
    Rows(#[from] LoadError),
    /// There are bytes after the last row.
    #[error("there are bytes after its last row")]
    Trailing,
}
