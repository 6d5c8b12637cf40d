//! A folder of scheduled backups, which the nodes of one or more clusters may share.
//!
//! # Guarantees
//!
//! - A backup gets its final name only once it is on the disk, and has been read back with the
//!   right hash.
//! - Old backups are deleted only after a new one is complete.
//! - Only this incarnation's backups are counted or deleted. A restored cluster leaves its
//!   predecessor's backups alone: they may be all that is left of later writes, and the restore may
//!   be only a test.
//!
//! # Files
//!
//! A backup is named `epochd-<time>-<incarnation>.backup`, with the time as in `20260131T120000Z`.
//! A file named `.epochd-<incarnation>-node<id>.tmp` is incomplete, and that node's next backup
//! removes it.

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use epoch_core::{Incarnation, NodeId};

use crate::TEMP_SUFFIX;
use crate::fs::FileSystem;
use crate::snapshot::DamageKind;
use crate::snapshot::read::check_hash;

/// How far a peer's clock may be ahead, in seconds. A backup that is dated further in the future
/// was made under a wrong clock. It is ignored until its time has come, because it would otherwise
/// hold up the schedule and displace newer backups.
const AHEAD_S_MAX: u64 = 5;
/// The latest time that a file name can hold: the end of the year 9999.
const TIME_S_MAX: u64 = 253_402_300_799;

/// Why no backup was added. Existing backups are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum AddBackupError {
    /// The disk reported an error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The snapshot is damaged, or the disk did not store what it was given.
    #[error("the copy of the snapshot is damaged")]
    Damaged(#[from] DamageKind),
}

/// One node's view of the folder. Times are in seconds since 1970.
#[derive(Debug, Clone)]
pub struct BackupFolder {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    incarnation: Incarnation,
    node: NodeId,
}

impl BackupFolder {
    /// Creates the handle, without touching the disk.
    #[must_use]
    pub fn new(
        fs: Arc<dyn FileSystem>,
        path: &Path,
        incarnation: Incarnation,
        node: NodeId,
    ) -> Self {
        let path = path.to_owned();
        Self {
            fs,
            path,
            incarnation,
            node,
        }
    }

    /// The times of the backups, oldest first. A missing folder has none.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
    pub fn times(&self, now_s: u64) -> io::Result<Vec<u64>> {
        let names = match self.fs.list(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        let times = names.iter().filter_map(|name| self.time_of(name));
        let latest_s = now_s.saturating_add(AHEAD_S_MAX);
        Ok(times.filter(|time_s| *time_s <= latest_s).collect())
    }

    /// Stores a snapshot as the backup for the time `time_s`, and returns its path. Creates the
    /// folder if it is missing. Returns `None` if another node has meanwhile added a backup dated
    /// `since_s` or later.
    ///
    /// # Errors
    /// Fails if the disk fails, or if the bytes are not an intact snapshot.
    pub fn add(
        &self,
        snapshot: impl Iterator<Item = io::Result<Bytes>>,
        time_s: u64,
        since_s: u64,
    ) -> Result<Option<PathBuf>, AddBackupError> {
        let incarnation = self.incarnation;
        let node = self.node;
        let temp = format!(".epochd-{incarnation}-node{node}{TEMP_SUFFIX}");
        let temp = self.path.join(temp);
        self.fs.create_folder(&self.path)?;
        self.remove(&temp)?;
        let added = self.write(&temp, snapshot).and_then(|()| {
            if self.times(time_s)?.last() >= Some(&since_s) {
                return Ok(None);
            }
            let path = self.path.join(self.name(time_s));
            self.fs.rename(&temp, &path)?;
            self.fs.sync_folder(&self.path)?;
            Ok(Some(path))
        });
        // If the temporary file cannot be removed, the next backup removes it.
        drop(self.remove(&temp));
        added
    }

    /// Deletes all but the newest `keep` backups.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
    pub fn prune(&self, keep: usize, now_s: u64) -> io::Result<()> {
        let times = self.times(now_s)?;
        let mut earlier = times.iter().rev().skip(keep);
        earlier.try_for_each(|time_s| self.remove(&self.path.join(self.name(*time_s))))
    }

    fn write(
        &self,
        temp: &Path,
        snapshot: impl Iterator<Item = io::Result<Bytes>>,
    ) -> Result<(), AddBackupError> {
        let file = self.fs.create(temp)?;
        let mut length = 0;
        for chunk in snapshot {
            let chunk = chunk?;
            file.write_at(&chunk, length)?;
            length += chunk.len() as u64;
            // Sync each chunk: the log may be on the same disk, and must not wait behind one long
            // sync.
            file.sync_data()?;
        }
        file.sync_all()?;
        check_hash(file)?;
        Ok(())
    }

    /// Removes a file. A missing file is no error, because another node may have removed it first.
    fn remove(&self, path: &Path) -> io::Result<()> {
        match self.fs.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// The file name of the backup of `time_s`. It has no colons, because `scp`, `tar` and Windows
    /// shares give them a special meaning.
    fn name(&self, time_s: u64) -> String {
        let time = UNIX_EPOCH + Duration::from_secs(time_s.min(TIME_S_MAX));
        let time = humantime::format_rfc3339_seconds(time).to_string();
        let time = time.replace(['-', ':'], "");
        format!("epochd-{time}-{}.backup", self.incarnation)
    }

    /// The inverse of [`Self::name`].
    fn time_of(&self, name: &str) -> Option<u64> {
        let time = name.strip_prefix("epochd-")?;
        let parts = [0..4, 4..6, 6..11, 11..13, 13..16].map(|range| time.get(range));
        let [year, month, day_and_hour, minute, second] = parts;
        let time = format!(
            "{}-{}-{}:{}:{}",
            year?, month?, day_and_hour?, minute?, second?
        );
        let time = humantime::parse_rfc3339(&time).ok()?;
        let time_s = time.duration_since(UNIX_EPOCH).ok()?.as_secs();
        (self.name(time_s) == name).then_some(time_s)
    }
}
