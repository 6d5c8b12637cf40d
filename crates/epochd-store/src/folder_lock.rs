//! A lock that admits only one process at a time to a data folder.

use std::io;
use std::path::{Path, PathBuf};

use crate::fs::{FileSystem, FolderHold};

/// Locks a folder until dropped. The operating system releases the lock however the process ends, so
/// there are no stale locks.
#[derive(Debug)]
pub struct FolderLock {
    _hold: Box<dyn FolderHold>,
}

/// Why a folder could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process, or another part of this one, holds the lock.
    #[error("{} is in use by another process: stop it, or choose another folder", .0.display())]
    Held(PathBuf),
    /// The folder could not be created or opened.
    #[error("cannot lock {}: check that the folder exists and is writable", .path.display())]
    Io {
        /// The folder.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

impl FolderLock {
    /// Locks `folder`, which is created if missing.
    ///
    /// # Errors
    /// Returns [`LockError::Held`] at once, without waiting, if the folder is already locked.
    pub fn acquire(fs: &dyn FileSystem, folder: &Path) -> Result<Self, LockError> {
        fs.create_folder(folder)
            .and_then(|()| fs.lock_folder(folder))
            .map(|hold| Self { _hold: hold })
            .map_err(|source| match source.kind() {
                io::ErrorKind::WouldBlock => LockError::Held(folder.to_path_buf()),
                _ => LockError::Io {
                    path: folder.to_path_buf(),
                    source,
                },
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealFs;

    #[test]
    fn a_folder_has_one_holder_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a/b");
        let first = FolderLock::acquire(&RealFs, &path).unwrap();
        let refused = FolderLock::acquire(&RealFs, &path).unwrap_err();
        assert!(matches!(refused, LockError::Held(held) if held == path));
        drop(first);
        FolderLock::acquire(&RealFs, &path).unwrap();
    }
}
