//! The SQLite ledger's file, and how its loss is noticed.
//!
//! **Invariant:** a ledger that was deleted or emptied is not silently replaced by a new one. An
//! empty ledger would forward finished calls and calls in doubt again.
//!
//! An empty ledger looks the same after a loss as at a first start, so a hidden marker file beside
//! it records that a ledger existed. If the whole folder is lost, the marker is too, and there is
//! only a warning. While the gateway runs, it compares the file's inode before each batch.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use epoch_guard::sqlite::{GuardError, SqliteLedger};
use tokio::time::sleep;

use super::error::{LedgerError, Result};
use crate::clock::uptime;

/// How long to wait for another process that is creating a new ledger file.
const CREATED_WITHIN: Duration = Duration::from_secs(5);
/// With fewer free bytes than this, the disk counts as full: a batch of large answers would not
/// fit.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// Why the SQLite ledger cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    #[error(
        "it was deleted or emptied, and without it finished calls and calls in doubt would be \
         forwarded again; restore it, or accept that by deleting {marker:?}"
    )]
    Lost { marker: PathBuf },
    #[error("there is no such file; give the gateway's --ledger or --config")]
    Missing,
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
    pub(super) async fn open(
        path: &Path,
        may_create: bool,
    ) -> Result<(Self, SqliteLedger), OpenError> {
        let folder = path.parent().unwrap_or(path);
        // The marker is a hidden file, so that `rm ledger.db*` spares it.
        let name = path.file_name().unwrap_or_default().display();
        let marker = folder.join(format!(".{name}.used"));
        // Read the marker before looking for the ledger, because a first start creates the ledger
        // and then the marker. If they were read the other way round, another process's first start
        // could look like a lost ledger.
        let was_used = marker.try_exists()?;
        if !when_unlocked(|| SqliteLedger::exists(path)).await? {
            if was_used {
                return Err(OpenError::Lost { marker });
            }
            if !may_create && !path.exists() {
                return Err(OpenError::Missing);
            }
            tracing::warn!(?path, "starting a new ledger, which knows no earlier call");
            fs::create_dir_all(folder)?;
            create_private(path)?;
        }
        let ledger = when_unlocked(|| SqliteLedger::open(path)).await?;
        if !was_used {
            create_private(&marker)?;
            File::open(folder)?.sync_all()?;
        }
        let file = Self {
            path: path.to_owned(),
            inode: path.metadata()?.ino(),
        };
        Ok((file, ledger))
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

/// Creates a file that only its owner may read, because the ledger holds the upstream's answers.
fn create_private(path: &Path) -> std::io::Result<File> {
    File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)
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
