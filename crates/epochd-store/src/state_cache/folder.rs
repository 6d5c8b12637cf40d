//! Operations on the files in sled's folder. sled cannot use this crate's file-system trait, so
//! this module does not use it either.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::error::{StateCacheError, TableError};

/// The log target. It keeps the name "checkpoint", which operators' log filters use.
const LOG_TARGET: &str = "epochd_store::checkpoint::folder";

const FOLDER_MODE: u32 = 0o700;
const DB: &str = "db";
const CONF: &str = "conf";
const BLOBS: &str = "blobs";
/// The suffix of a file that sled did not finish writing. sled would mistake such a file for its
/// newest snapshot file, and refuse to open the table.
const UNFINISHED_SUFFIX: &str = ".generating";
/// The suffix of the marker file's name.
const MARKER_SUFFIX: &str = ".opening";

/// Returns the path of the marker file, which lies beside the state cache's folder. The marker
/// exists while a table is opened, read, made or removed. If a starting node finds the marker,
/// either the table is incomplete, or reading the table may have killed the last process.
#[must_use]
pub fn marker_file(folder: &Path) -> PathBuf {
    Marker::beside(folder).path().to_path_buf()
}

pub(super) fn db_file(folder: &Path) -> PathBuf {
    folder.join(DB)
}

/// The length of sled's data file in bytes; 0 when there is none.
pub(super) fn db_bytes(folder: &Path) -> u64 {
    fs::metadata(db_file(folder)).map_or(0, |file| file.len())
}

/// Whether sled has stored values in blob files, outside its data file.
pub(super) fn has_blobs(folder: &Path) -> Result<bool, TableError> {
    let path = folder.join(BLOBS);
    match fs::read_dir(&path).map(|mut entries| entries.next().is_some()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        found => found.map_err(|source| TableError::Io { path, source }),
    }
}

/// Syncs sled's settings file, and the folder entries of all of sled's files.
pub(super) fn sync_names(folder: &Path) -> Result<(), TableError> {
    let conf = folder.join(CONF);
    for path in [conf.as_path(), folder] {
        sync(path).map_err(|source| TableError::Io {
            path: path.to_path_buf(),
            source,
        })?;
    }
    Ok(())
}

/// Creates the folder durably, and returns whether it has any content. If a plain file has the
/// folder's name, it is removed first.
pub(super) fn create(folder: &Path) -> Result<bool, StateCacheError> {
    if folder.symlink_metadata().is_ok() && !folder.is_dir() {
        tracing::warn!(target: LOG_TARGET, checkpoint = %folder.display(), "the checkpoint is no folder: it is removed");
        fs::remove_file(folder).map_err(|source| error("remove", folder, source))?;
    }
    let created = DirBuilder::new()
        .recursive(true)
        .mode(FOLDER_MODE)
        .create(folder);
    created.map_err(|source| error("create", folder, source))?;
    sync(parent(folder)).map_err(|source| error("sync", parent(folder), source))?;
    let mut entries = fs::read_dir(folder).map_err(|source| error("read", folder, source))?;
    Ok(entries.next().is_some())
}

/// Removes everything in the folder, durably.
pub(super) fn clear(folder: &Path) -> Result<(), StateCacheError> {
    let entries = fs::read_dir(folder).map_err(|source| error("read", folder, source))?;
    for entry in entries {
        let entry = entry.map_err(|source| error("read", folder, source))?;
        let path = entry.path();
        let removed = match entry.file_type() {
            Ok(kind) if kind.is_dir() => fs::remove_dir_all(&path),
            Ok(_) => fs::remove_file(&path),
            Err(error) => Err(error),
        };
        removed.map_err(|source| error("remove", &path, source))?;
    }
    sync(folder).map_err(|source| error("sync", folder, source))
}

/// Removes the files that sled had not finished.
pub(super) fn remove_unfinished(folder: &Path) -> Result<(), StateCacheError> {
    let entries = fs::read_dir(folder).map_err(|source| error("read", folder, source))?;
    for entry in entries {
        let path = entry
            .map_err(|source| error("read", folder, source))?
            .path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.ends_with(UNFINISHED_SUFFIX) {
            tracing::info!(target: LOG_TARGET, file = %path.display(), "removing an unfinished file of the checkpoint");
            fs::remove_file(&path).map_err(|source| error("remove", &path, source))?;
        }
    }
    Ok(())
}

/// A marker file beside the folder. It exists during any step that might kill the process or leave
/// a half-written table. If a node finds the marker at its start, it must not read the table.
#[derive(Debug)]
pub(super) struct Marker(PathBuf);

impl Marker {
    pub(super) fn beside(folder: &Path) -> Self {
        let mut name = folder.file_name().unwrap_or_default().to_os_string();
        name.push(MARKER_SUFFIX);
        Self(folder.with_file_name(name))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    pub(super) fn is_there(&self) -> bool {
        self.0.exists()
    }

    /// Creates the marker file, durably.
    pub(super) fn set(&self) -> Result<(), StateCacheError> {
        File::create(&self.0)
            .and_then(|file| file.sync_all())
            .and_then(|()| sync(parent(&self.0)))
            .map_err(|source| error("write", &self.0, source))
    }

    /// Removes the marker file, durably.
    pub(super) fn remove(&self) -> Result<(), StateCacheError> {
        fs::remove_file(&self.0)
            .and_then(|()| sync(parent(&self.0)))
            .map_err(|source| error("remove", &self.0, source))
    }
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    }
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn error(step: &'static str, path: &Path, source: io::Error) -> StateCacheError {
    StateCacheError::Folder {
        step,
        path: path.to_path_buf(),
        source,
    }
}
