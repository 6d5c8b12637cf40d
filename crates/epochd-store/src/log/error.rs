//! The log's errors, one type for each kind of call.

use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use crate::{HOW_TO_REPLACE, LockError};

const POISONED: &str = "the log accepts no calls after a failed write: restart this process";

/// The disk reported an error.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot {step} {}: check the disk, then restart the node (on a new, empty disk, start it with \
     the ticket, and run `epochctl cluster form --replace`; a one-node cluster needs a restore)",
    .path.display()
)]
pub struct DiskError {
    step: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Adds the step and the path to an I/O error.
pub(super) trait DiskContext<T> {
    fn during(self, step: &'static str, path: &Path) -> Result<T, DiskError>;
}

impl<T> DiskContext<T> for io::Result<T> {
    fn during(self, step: &'static str, path: &Path) -> Result<T, DiskError> {
        self.map_err(|source| {
            let path = path.to_path_buf();
            DiskError { step, path, source }
        })
    }
}

/// Why the log could not be opened. Opening repairs only a torn write. It reports any other damage
/// and leaves it in place.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A setting is out of bounds.
    #[error("{name} must be between {} and {}, not {value}", .range.start(), .range.end())]
    Option {
        /// The setting.
        name: &'static str,
        /// The setting's value.
        value: u64,
        /// The allowed values.
        range: RangeInclusive<u64>,
    },
    /// The folder could not be locked.
    #[error(transparent)]
    Locked(#[from] LockError),
    /// The disk reported an error.
    #[error(transparent)]
    Io(#[from] DiskError),
    /// Bytes on the disk have changed or are gone.
    #[error(
        "{} is damaged at byte {offset}: expected {expected}. Do not edit it: replace \
         this node. {HOW_TO_REPLACE}",
        .file.display()
    )]
    Damaged {
        /// A segment, or the file `synced`.
        file: PathBuf,
        /// Where in the file, in bytes.
        offset: u64,
        /// What should have been there.
        expected: String,
    },
    /// A file of the log is missing.
    #[error("{} is missing: put the file back, or replace this node. {HOW_TO_REPLACE}", .0.display())]
    Missing(PathBuf),
    /// The log ends before an acknowledged frame: the disk was rolled back or lost a write.
    #[error(
        "{} ends at byte {offset} with frame {last}, but frame {synced} had been synced: \
         acknowledged entries are gone. Replace this node. {HOW_TO_REPLACE}",
        .file.display()
    )]
    Short {
        /// The last segment.
        file: PathBuf,
        /// Where its valid frames end, in bytes.
        offset: u64,
        /// The number of the last valid frame.
        last: u64,
        /// The number in the file `synced`.
        synced: u64,
    },
    /// Entries are missing that were neither purged nor truncated.
    #[error(
        "{} begins with entry {first}, expected entry {expected} or a lower one: an earlier \
         segment is missing. Put it back, or replace this node. {HOW_TO_REPLACE}",
        .file.display()
    )]
    FirstEntry {
        /// The first segment.
        file: PathBuf,
        /// The first index that the log has.
        first: u64,
        /// The index after the purge point.
        expected: u64,
    },
    /// A newer version wrote the log.
    #[error(
        "{} has format version {version} at byte {offset}, which this program cannot read: \
         start a newer one",
        .file.display()
    )]
    Version {
        /// The segment.
        file: PathBuf,
        /// Where in the file, in bytes.
        offset: u64,
        /// The version found.
        version: u8,
    },
}

impl OpenError {
    pub(super) fn damaged(file: &Path, offset: u64, expected: impl ToString) -> Self {
        Self::Damaged {
            file: file.to_path_buf(),
            offset,
            expected: expected.to_string(),
        }
    }
}

/// Why a change was not acknowledged. Part of the change may be on disk only if the error is
/// [`Self::Io`].
#[derive(Debug, thiserror::Error)]
pub enum LogWriteError {
    /// An earlier write failed, so the disk's contents are unknown.
    #[error("{POISONED}")]
    Poisoned,
    /// The disk reported an error. The log is poisoned from now on.
    #[error(transparent)]
    Io(#[from] DiskError),
    /// The entries do not follow each other or the log's last entry.
    #[error("entry {found} cannot be appended: the next index is {expected}")]
    NotConsecutive {
        /// The next index.
        expected: u64,
        /// The index given.
        found: u64,
    },
    /// A payload is too large.
    #[error("a {what} of {bytes} bytes is too large: the limit is {max}")]
    TooLarge {
        /// The kind of payload.
        what: &'static str,
        /// The payload's size in bytes.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The truncation reaches below the purge point.
    #[error("the log cannot be truncated from {from}: everything up to {purged} is purged")]
    Purged {
        /// The index given.
        from: u64,
        /// The purge point.
        purged: u64,
    },
    /// The index leaves no room for a next one.
    #[error("{0} is too high for an index")]
    IndexExhausted(u64),
}

/// Why entries could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// An earlier write failed, so the disk's contents are unknown.
    #[error("{POISONED}")]
    Poisoned,
    /// The disk reported an error.
    #[error(transparent)]
    Io(#[from] DiskError),
    /// An entry has changed on disk.
    #[error(
        "{} is damaged at byte {offset}: entry {index} does not match its checksum. Replace this \
         node. {HOW_TO_REPLACE}",
        .file.display()
    )]
    Damaged {
        /// The segment.
        file: PathBuf,
        /// Where the entry's frame begins, in bytes.
        offset: u64,
        /// The entry's index.
        index: u64,
    },
}
