//! The snapshots of one node: which are kept, which is the newest, and how far the log may be purged.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use epoch_core::error_chain;
use epochd_machine::{State, Unreadable};
use parking_lot::{Mutex, MutexGuard};

use super::error::{FolderError, ReadSnapshotError, WriteSnapshotError};
use super::read::verify;
use super::write::{Written, write};
use super::{SnapshotFile, SnapshotMeta, folder};
use crate::fs::FileSystem;

/// How many snapshots are kept. With two, damage to one snapshot loses nothing. The log is purged
/// only below the earlier snapshot.
pub const KEPT: usize = 2;

/// A node's folder of snapshots. Clones share their state. Writing, receiving and opening are
/// blocking calls.
#[derive(Clone, Debug)]
pub struct Snapshots {
    shared: Arc<SnapshotFolder>,
}

#[derive(Debug)]
struct SnapshotFolder {
    fs: Arc<dyn FileSystem>,
    folder: PathBuf,
    damaged: Vec<ReadSnapshotError>,
    kept: Mutex<IntactFiles>,
    /// Held during a clean-up, since a local and a received snapshot can finish together.
    tidying: Mutex<()>,
}

#[derive(Debug, Default)]
struct IntactFiles {
    /// The snapshots that were intact when last read, newest first.
    whole: Vec<SnapshotFile>,
    purgeable: Option<u64>,
}

impl IntactFiles {
    fn update(&mut self, whole: Vec<SnapshotFile>) {
        if let Some(earlier) = whole.get(KEPT - 1) {
            self.purgeable = self.purgeable.max(Some(earlier.meta.index));
        }
        self.whole = whole;
    }
}

impl Snapshots {
    /// Opens the folder; a missing one has no snapshots. Every file is read once for its hash.
    /// Damaged ones are named in the log and in [`Snapshots::damaged`], and left where they are.
    /// Unfinished files are removed, so nothing may be writing to the folder during this call.
    ///
    /// # Errors
    /// Returns any I/O error from listing or removing files.
    pub fn open(fs: Arc<dyn FileSystem>, folder: &Path) -> Result<Self, FolderError> {
        let in_folder = in_folder(folder);
        folder::remove_temp_files(fs.as_ref(), folder).map_err(&in_folder)?;
        let names = folder::newest_first(fs.as_ref(), folder).map_err(&in_folder)?;
        if !names.is_empty() {
            // Sync the folder: the previous process may have died between a rename and its sync,
            // and the log must not be purged below a snapshot that a power failure could still take
            // away.
            fs.sync_folder(folder).map_err(&in_folder)?;
        }
        let (whole, damaged) = read_all(fs.as_ref(), folder, &names, usize::MAX);
        let mut kept = IntactFiles::default();
        kept.update(whole);
        let shared = SnapshotFolder {
            fs,
            folder: folder.to_path_buf(),
            damaged,
            kept: Mutex::new(kept),
            tidying: Mutex::default(),
        };
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// The errors of the files that were damaged or had an unreadable format when the folder was
    /// opened, newest first. Even if all files are damaged, that is no error by itself: a log that
    /// was never purged still holds everything.
    #[must_use]
    pub fn damaged(&self) -> &[ReadSnapshotError] {
        &self.shared.damaged
    }

    /// The newest intact snapshot.
    #[must_use]
    pub fn newest(&self) -> Option<SnapshotFile> {
        self.kept().whole.first().cloned()
    }

    /// The snapshots that were intact when they were last read, newest first.
    #[must_use]
    pub fn whole(&self) -> Vec<SnapshotFile> {
        self.kept().whole.clone()
    }

    /// The index up to which the log may be purged. It is the index of the second newest intact
    /// snapshot, so the state can still be rebuilt if the newest is damaged. It never decreases.
    #[must_use]
    pub fn purgeable(&self) -> Option<u64> {
        self.kept().purgeable
    }

    /// Writes a snapshot as [`write()`] does, and removes earlier ones. If a newer one was received
    /// meanwhile, that one stays the newest, and the snapshot just written may be removed at once.
    ///
    /// # Errors
    /// Fails like [`write()`], or if the earlier snapshots cannot be removed.
    pub fn write(
        &self,
        state: &State,
        meta: &SnapshotMeta,
        pace: &mut dyn FnMut(),
    ) -> Result<Written, WriteSnapshotError> {
        let SnapshotFolder { fs, folder, .. } = self.shared.as_ref();
        let written = write(fs, folder, state, meta, pace)?;
        self.tidy()?;
        Ok(written)
    }

    /// Rereads the newest snapshot's file and checks its hash. A damaged snapshot stays the newest
    /// until another is written, because Raft must never see the newest snapshot go back.
    ///
    /// # Errors
    /// Fails if the snapshot is damaged.
    pub fn verify_newest(&self) -> Result<(), ReadSnapshotError> {
        match self.newest() {
            Some(newest) => verify(self.shared.fs.as_ref(), &newest.path).map(drop),
            None => Ok(()),
        }
    }

    /// Keeps the newest [`KEPT`] intact snapshots, and removes all others. While fewer are intact,
    /// nothing is removed, so that a damaged file never pushes out a good one. Each file is read in
    /// full, because one that was written long ago may have been damaged since.
    pub(super) fn tidy(&self) -> Result<(), FolderError> {
        let SnapshotFolder { fs, folder, .. } = self.shared.as_ref();
        let fs = fs.as_ref();
        let in_folder = in_folder(folder);
        let _one_at_a_time = self.shared.tidying.lock();
        let names = folder::newest_first(fs, folder).map_err(&in_folder)?;
        let (whole, _) = read_all(fs, folder, &names, KEPT);
        let enough = whole.len() == KEPT;
        let kept: Vec<_> = whole.iter().map(|file| file.path.clone()).collect();
        self.kept().update(whole);
        if !enough {
            return Ok(());
        }
        let mut others: Vec<_> = names.iter().map(|name| folder.join(name)).collect();
        others.retain(|path| !kept.contains(path));
        if others.is_empty() {
            return Ok(());
        }
        others
            .iter()
            .try_for_each(|path| fs.remove(path))
            .and_then(|()| fs.sync_folder(folder))
            .map_err(in_folder)
    }

    /// The file system that the snapshots are on.
    #[must_use]
    pub fn fs(&self) -> &Arc<dyn FileSystem> {
        &self.shared.fs
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.shared.folder
    }

    fn kept(&self) -> MutexGuard<'_, IntactFiles> {
        self.shared.kept.lock()
    }
}

/// Reads files until `enough` are found intact.
fn read_all(
    fs: &dyn FileSystem,
    folder: &Path,
    names: &[String],
    enough: usize,
) -> (Vec<SnapshotFile>, Vec<ReadSnapshotError>) {
    let mut whole = Vec::new();
    let mut damaged = Vec::new();
    for path in names.iter().map(|name| folder.join(name)) {
        if whole.len() == enough {
            break;
        }
        match verify(fs, &path) {
            Ok(meta) => whole.push(SnapshotFile { path, meta }),
            Err(error) => {
                // Do not log a file as damaged if it merely has a format that this version cannot
                // read.
                if Unreadable::behind(&error).is_none() {
                    tracing::error!(
                        snapshot = %error.path.display(),
                        error = error_chain(&error.source),
                        "damaged snapshot"
                    );
                }
                damaged.push(error);
            }
        }
    }
    (whole, damaged)
}

fn in_folder(folder: &Path) -> impl Fn(std::io::Error) -> FolderError {
    let folder = folder.to_path_buf();
    move |source| FolderError {
        folder: folder.clone(),
        source,
    }
}
