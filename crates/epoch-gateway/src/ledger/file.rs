//! The SQLite ledger's file, and how its loss is noticed.
//!
//! **Invariant:** only [`create`] makes a ledger, and only `epoch-gateway init` calls it. A lost
//! ledger looks like a first start, and an empty one would forward finished calls and calls in doubt
//! again. While the gateway runs, it compares the file's inode before each batch.

use std::fs::{DirBuilder, File, Permissions};
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

use epoch_guard::sqlite::{GuardError, SqliteLedger};
use tokio::time::sleep;

use super::error::{LedgerError, Result};
use crate::clock::uptime;
use crate::settings::ledger_place;

/// How long to wait for another process that is creating a new ledger file.
const CREATED_WITHIN: Duration = Duration::from_secs(5);
/// With fewer free bytes than this, the disk counts as full: a batch of large answers would not
/// fit.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// Why the SQLite ledger cannot be opened or created.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    #[error("the file is missing or holds no ledger; {}", ledger_place::advice())]
    Missing,
    #[error("it exists already, and was not changed")]
    Exists,
    #[error(
        "a ledger was deleted or emptied here, and has left {0:?}; stop its gateways and restore \
         it, or delete that file too and accept that calls may be repeated"
    )]
    Remains(PathBuf),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Sqlite(#[from] GuardError),
}

#[derive(Clone)]
pub(super) struct LedgerFile {
    path: PathBuf,
    inode: u64,
}

impl LedgerFile {
    pub(super) async fn open(path: &Path) -> Result<(Self, SqliteLedger), OpenError> {
        if !when_unlocked(|| SqliteLedger::exists(path)).await? {
            return Err(OpenError::Missing);
        }
        let file = Self {
            path: path.to_owned(),
            inode: path.metadata()?.ino(),
        };
        Ok((file, when_unlocked(|| SqliteLedger::open(path)).await?))
    }

    /// Whether the path still leads to the open file. If not, other processes would open a new
    /// file, and see none of this one's fences.
    pub(super) fn is_in_place(&self) -> bool {
        let found = self.path.metadata();
        found.is_ok_and(|file| file.ino() == self.inode && file.len() > 0)
    }

    /// Fails if the disk is nearly full. A test commit would not show that, because SQLite reuses
    /// the room in its write-ahead log.
    pub(super) fn ensure_room(&self) -> Result<()> {
        let disk = rustix::fs::statvfs(&self.path).map_err(LedgerError::FreeSpaceUnknown)?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        // Skip the check on a file system that reports no size.
        if disk.f_blocks != 0 && free_bytes < FREE_BYTES_MIN {
            return Err(LedgerError::DiskFull);
        }
        Ok(())
    }
}

/// Creates a ledger in a new file, or adds one to a SQLite database that has none.
pub(super) async fn create(path: &Path) -> Result<(), OpenError> {
    if when_unlocked(|| SqliteLedger::exists(path)).await? {
        return Err(OpenError::Exists);
    }
    let folder = path.parent().unwrap_or(path);
    if !path.metadata().is_ok_and(|file| file.len() > 0) {
        // SQLite would delete this log, which may hold the lost ledger's last calls.
        let log = PathBuf::from(format!("{}-wal", path.display()));
        if log.try_exists()? {
            return Err(OpenError::Remains(log));
        }
        // Only the owner may read the ledger, because it holds the upstream's answers.
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        let mut options = File::options();
        let file = options.append(true).create(true).mode(0o600).open(path)?;
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    when_unlocked(|| SqliteLedger::open(path)).await?;
    Ok(File::open(folder)?.sync_all()?)
}

/// Retries an operation while the file is locked. SQLite itself does not wait for another process
/// that is switching a new file to WAL.
async fn when_unlocked<T>(operation: impl Fn() -> Result<T, GuardError>) -> Result<T, GuardError> {
    let until = uptime() + CREATED_WITHIN;
    loop {
        match operation() {
            Err(GuardError::Locked { .. }) if uptime() < until => {}
            result => return result,
        }
        sleep(Duration::from_millis(20)).await;
    }
}
