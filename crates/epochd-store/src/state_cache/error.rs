//! What can go wrong with the state cache.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use epochd_machine::{DecodeError, LoadError, Unreadable};

use super::bounds::{CHUNK_BYTES_MAX, HEAD_BYTES_MAX};
use super::chain::Base;
use crate::snapshot::DamageKind;

/// Why a state cache was not opened or saved. The state is also stored elsewhere, so the node can continue.
#[derive(Debug, thiserror::Error)]
pub enum StateCacheError {
    /// The folder cannot be emptied or made.
    #[error("cannot {step} {}; check permissions and the disk", .path.display())]
    Folder {
        /// What was being done.
        step: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The table is open elsewhere. It was left as it is.
    #[error("{} is open in another process: stop that process first", .0.display())]
    InUse(PathBuf),
    /// The state cache has a format that this process cannot read.
    #[error("the checkpoint is of another format")]
    Format(#[source] Unreadable),
    /// The head is too long.
    #[error("the head of the checkpoint has more than {HEAD_BYTES_MAX} bytes; nothing was saved")]
    HeadTooLarge,
    /// The table has become unusable.
    #[error("the checkpoint was discarded; a new one starts after the next snapshot")]
    Table(#[from] TableError),
    /// sled panicked or hung.
    #[error("checkpoints are disabled until the node restarts")]
    Off(#[source] OffReason),
}

/// How sled failed without returning an error.
#[derive(Debug, thiserror::Error)]
pub enum OffReason {
    /// sled panicked.
    #[error("sled panicked: {0}")]
    Panicked(String),
    /// sled hangs.
    #[error("sled made no progress for {0:?}")]
    Stalled(Duration),
    /// One of sled's own threads panicked.
    #[error("one of sled's threads panicked")]
    ThreadDied,
    /// sled has panicked or hung earlier in this process.
    #[error("sled failed earlier")]
    Earlier,
}

/// Why an existing state cache is unusable. It is removed, and the node continues without it.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    /// The previous process left the marker file behind.
    #[error("the last process ended while working on it, so it is not read")]
    Marked,
    /// The table is damaged, unfinished or from another cluster, or its base snapshot is missing.
    #[error("no state can be loaded from it")]
    Table(#[source] TableError),
    /// sled panicked or hung.
    #[error("it cannot be opened or read")]
    Gone(#[source] OffReason),
}

/// What is wrong with a chunk.
#[derive(Debug, thiserror::Error)]
pub enum ChunkError {
    /// The chunk ends in the middle of an item.
    #[error("it is truncated")]
    CutOff,
    /// An item is empty.
    #[error("it has an empty item")]
    Key,
    /// A row is malformed.
    #[error("it has a malformed row")]
    Row(#[from] DecodeError),
}

/// What is wrong with the state cache's table.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// sled reports an error.
    #[error("the table cannot be read or written")]
    Sled(#[from] sled::Error),
    /// The disk reported an error.
    #[error("cannot read or sync {}", .path.display())]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The table is open elsewhere.
    #[error("the table is open in another process")]
    InUse,
    /// The folder cannot be emptied.
    #[error(transparent)]
    Folder(#[from] Box<StateCacheError>),
    /// The table has no head. sled often mistakes a damaged file for an empty table, so a table
    /// without a head is never written to.
    #[error("it has no head: its first save was cut off, or it is damaged")]
    NoHead,
    /// The table's head is damaged.
    #[error("its head is damaged")]
    Head(#[from] Box<DamageKind>),
    /// The table's head differs from the one that this process wrote or found.
    #[error("it has lost a save, or was replaced")]
    OtherHead,
    /// The head's range of chunk numbers overflows.
    #[error("its head names impossible chunk numbers")]
    ChunkNumbers,
    /// The head's base is malformed.
    #[error("its head has a malformed reference to its snapshot")]
    MalformedBase,
    /// A chunk that the head names is not there.
    #[error("chunk {0} is missing")]
    MissingChunk(u64),
    /// A chunk is damaged.
    #[error("chunk {number} is damaged")]
    Chunk {
        /// The chunk's number.
        number: u64,
        /// What is wrong with the chunk.
        source: ChunkError,
    },
    /// The chain's base is not among the intact snapshots.
    #[error("its base snapshot ({0}) is missing or damaged")]
    NoBase(Base),
    /// The chain's base snapshot cannot be read.
    #[error("its base snapshot cannot be read")]
    DamagedBase(#[source] Box<DamageKind>),
    /// The changed rows and the base snapshot together do not give the saved state.
    #[error("its rows and its snapshot do not give the saved state")]
    Rows(#[from] LoadError),
    /// sled has stored values in blob files, which nothing syncs.
    #[error("there are files in its folder 'blobs'")]
    Blobs,
    /// A row is too long to be stored without a blob file.
    #[error("a row has {0} bytes; at most {CHUNK_BYTES_MAX} are allowed")]
    RowTooLarge(usize),
    /// The saved state belongs to another cluster, incarnation or group.
    #[error("it is of another cluster, incarnation or group")]
    Foreign,
    /// No thread can be started.
    #[error("no thread can be started for it")]
    Thread(#[source] io::Error),
    /// The caller has stopped waiting.
    #[error("the caller has stopped waiting")]
    Abandoned,
}
