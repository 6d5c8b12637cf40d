//! The SQLite ledger's file, and how its loss is noticed.
//!
//! An empty ledger would forward finished calls and calls in doubt again. Nothing in it tells a
//! loss from a first start, so a marker beside it says that there was one.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_guard::sqlite::{GuardError, SqliteLedger};
use tokio::time::sleep;

use crate::clock::uptime;

/// How long another process may take to make a new file.
const CREATED_WITHIN: Duration = Duration::from_secs(5);
/// With less room, the disk counts as full: a batch of large answers would not fit.
const FREE_BYTES_MIN: u64 = 1 << 20;

#[derive(Clone)]
pub(super) struct LedgerFile {
    path: PathBuf,
    inode: u64,
}

impl LedgerFile {
    pub(super) async fn open(path: &Path, may_create: bool) -> Result<(Self, SqliteLedger)> {
        let folder = path.parent().unwrap_or(path);
        // Hidden, so that `rm ledger.db*` spares it.
        let name = path.file_name().unwrap_or_default().display();
        let marker = folder.join(format!(".{name}.used"));
        // It is made after the ledger, so it is read before it.
        let was_used = marker.try_exists()?;
        if !when_unlocked(|| SqliteLedger::exists(path)).await? {
            ensure!(
                !was_used,
                "it was deleted or emptied, and without it finished calls and calls in doubt would be \
                 forwarded again; restore it, or accept that by deleting {marker:?}"
            );
            ensure!(
                may_create || path.exists(),
                "there is no such file; give the gateway's --ledger or --config"
            );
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

    /// Otherwise other processes would open a new file, and see none of this one's fences.
    pub(super) fn is_in_place(&self) -> bool {
        let found = self.path.metadata();
        found.is_ok_and(|file| file.ino() == self.inode && file.len() > 0)
    }

    /// SQLite reuses the room in its write-ahead log, so some commits succeed on a full disk.
    pub(super) fn ensure_room(&self) -> Result<()> {
        let disk = rustix::fs::statvfs(&self.path)?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        // Some file systems report no size.
        ensure!(
            disk.f_blocks == 0 || free_bytes >= FREE_BYTES_MIN,
            "its disk is full"
        );
        Ok(())
    }
}

/// The ledger holds the upstream's answers.
fn create_private(path: &Path) -> std::io::Result<File> {
    File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)
}

/// SQLite does not wait for another process that switches a new file to WAL.
async fn when_unlocked<T>(attempt: impl Fn() -> Result<T, GuardError>) -> Result<T, GuardError> {
    let until = uptime() + CREATED_WITHIN;
    loop {
        match attempt() {
            Err(GuardError::Locked { .. }) if uptime() < until => {}
            result => return result,
        }
        sleep(Duration::from_millis(20)).await;
    }
}
