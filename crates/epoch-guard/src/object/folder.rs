//! A folder as a store.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use object_store::UpdateVersion;
use uuid::Uuid;

use super::content::Content;
use super::error::{ObjectError, ObjectResult};
use super::limits::POINTER_BYTES_MAX;
use super::store::{Children, ListedFile, Store, Versioned};

const LOCK: &str = "lock";
/// The prefix of the file name of a pointer that is about to be renamed into place.
const DRAFT: &str = "draft-";
/// How many times a writer polls the lock before it replaces the lock file. No flush happens under
/// the lock, so a writer that holds the lock during all these polls (2 s) must be paused.
const LOCK_POLLS: u32 = 1_000;
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// An upload starts a background flush after this many chunks, so that the disk works while the
/// upload computes hashes.
const FLUSH_CHUNKS: u64 = 32;
const FILE_MODES: u32 = 0o666;
const FOLDER_MODES: u32 = 0o2777;
const STICKY: u32 = 0o1000;

/// The store's root folder. The guard never creates it, because an unmounted volume must not look
/// like a scope without a fence.
#[derive(Debug)]
pub(super) struct Folder(pub(super) PathBuf);

impl Folder {
    /// Starts `work` at once on a thread, with the root and the full path.
    fn spawn<T: Send + 'static>(
        &self,
        path: &str,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = ObjectResult<T>> {
        let root = self.0.clone();
        let full = self.0.join(path);
        let task = tokio::task::spawn_blocking(move || work(&root, &full));
        async move {
            let result = task.await.unwrap_or_else(|error| Err(error.into()));
            result.map_err(|error| {
                let cause = format!("{}: {error}", self.0.join(path).display());
                match error.kind() {
                    ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                        ObjectError::Forbidden(format!(
                            "{cause}; check its permissions and how it is mounted"
                        ))
                    }
                    _ => ObjectError::Store(format!(
                        "{cause}; check its permissions and the free space"
                    )),
                }
            })
        }
    }
}

#[async_trait]
impl Store for Folder {
    async fn read(&self, path: &str) -> ObjectResult<Option<Versioned>> {
        let reading = self.spawn(path, |root, path| {
            fs::metadata(root)?;
            let bytes = read(path)?;
            // Flush the folder, because the file's writer may have died before doing so. Ignore
            // errors, because a read-only file system refuses the flush.
            drop(sync_parent(path));
            Ok(bytes)
        });
        let version = UpdateVersion {
            e_tag: None,
            version: None,
        };
        Ok(reading.await?.map(|bytes| Versioned { bytes, version }))
    }

    async fn swap(&self, path: &str, old: Option<&Versioned>, new: Bytes) -> ObjectResult<bool> {
        let old = old.map(|old| old.bytes.clone());
        let swapping = self.spawn(path, move |root, path| {
            let draft = path.with_file_name(format!("{DRAFT}{}", Uuid::new_v4()));
            let mut file = create(root, &draft)?;
            let written = file.write_all(&new).and_then(|()| file.sync_all());
            let rename = || fs::rename(&draft, path);
            let swapped = written.and_then(|()| {
                locked(root, path, || {
                    if_unchanged(&draft, path, old.as_ref(), rename)
                })
            });
            if !matches!(swapped, Ok(true)) {
                drop(fs::remove_file(&draft));
            }
            swapped
        });
        let is_swapped = swapping.await?;
        if is_swapped {
            let flushed = self.spawn(path, sync_parents).await;
            flushed.map_err(|error| ObjectError::Unknown(error.to_string()))?;
        }
        Ok(is_swapped)
    }

    async fn upload(&self, path: &str, content: &mut Content) -> ObjectResult<()> {
        let file = Arc::new(self.spawn(path, create).await?);
        let mut next = content.next().await?;
        let mut count = 0;
        let mut flushing = None;
        while let Some(chunk) = next {
            let written = Arc::clone(&file);
            let flushed = Arc::clone(&file);
            let writing = self.spawn(path, move |_, _| (&*written).write_all(&chunk));
            next = content.next().await?;
            writing.await?;
            count += 1;
            if count % FLUSH_CHUNKS == 0
                && let Some(earlier) =
                    flushing.replace(self.spawn(path, move |_, _| flushed.sync_data()))
            {
                earlier.await?;
            }
        }
        // Check the background flush, because Linux reports a failed flush only once.
        if let Some(earlier) = flushing {
            earlier.await?;
        }
        self.spawn(path, move |root, path| {
            file.sync_all().and_then(|()| sync_parents(root, path))
        })
        .await
    }

    async fn download(&self, path: &str) -> ObjectResult<Option<Content>> {
        let file = self
            .spawn(path, |_, path| existing(File::open(path)))
            .await?;
        Ok(file.map(Content::from_file))
    }

    async fn list(&self, path: &str) -> ObjectResult<Children> {
        let listing = self.spawn(path, |_, path| {
            let mut children = Children::default();
            for entry in existing(fs::read_dir(path))?.into_iter().flatten() {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                match existing(entry.metadata())? {
                    Some(metadata) if metadata.is_dir() => children.folders.push(name),
                    Some(metadata) => children.files.push(ListedFile {
                        name,
                        size: metadata.len(),
                        modified: metadata.modified()?,
                    }),
                    None => {}
                }
            }
            Ok(children)
        });
        listing.await
    }

    /// Like a swap, a removal first creates a draft. Here the draft is a link to the folder, and
    /// the file is removed through that link. So another writer can stop a paused removal by
    /// deleting its draft, just as it stops a paused rename.
    async fn remove_if_unchanged(&self, path: &str, old: &Versioned) -> ObjectResult<bool> {
        let old = old.bytes.clone();
        let removing = self.spawn(path, move |root, path| {
            let draft = path.with_file_name(format!("{DRAFT}{}", Uuid::new_v4()));
            if existing(symlink(".", &draft))?.is_none() {
                return Ok(false);
            }
            let remove = || fs::remove_file(draft.join(path.file_name().unwrap_or_default()));
            let removed = locked(root, path, || {
                if_unchanged(&draft, path, Some(&old), remove)
            });
            drop(fs::remove_file(&draft));
            removed
        });
        removing.await
    }

    async fn remove_empty_folder(&self, path: &str) -> ObjectResult<()> {
        self.spawn(path, |_, path| existing(remove_if_empty(path)).map(drop))
            .await
    }

    async fn remove(&self, path: &str) -> ObjectResult<()> {
        self.spawn(path, |_, path| existing(fs::remove_file(path)).map(drop))
            .await
    }
}

/// Removes a folder that has no files other than locks. Removing a lock file is safe: a swap stays
/// atomic without it, because each writer first deletes the other writers' drafts.
fn remove_if_empty(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_if_empty(&entry.path())?;
        }
    }
    existing(fs::remove_file(folder.join(LOCK)))?;
    match fs::remove_dir(folder) {
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => removed,
    }
}

/// Runs `step` under the lock beside `path`. Returns false if a prune has removed the folder.
fn locked(root: &Path, path: &Path, step: impl FnOnce() -> io::Result<bool>) -> io::Result<bool> {
    let Some(lock) = existing(lock(root, &path.with_file_name(LOCK)))? else {
        return Ok(false);
    };
    let result = existing(step());
    // Unlock explicitly: closing the file is not enough if this process has forked meanwhile.
    drop(lock.unlock());
    Ok(result? == Some(true))
}

/// Runs `change` if the file is still `old`. The caller holds the lock, and `change` must fail if
/// the draft is gone.
///
/// A writer can be paused between its comparison and its rename, and then lose the lock. So each
/// writer deletes all other drafts before it compares. By then, the paused writer has either
/// renamed its draft, which the comparison detects, or has no draft left to rename.
fn if_unchanged(
    draft: &Path,
    path: &Path,
    old: Option<&Bytes>,
    change: impl FnOnce() -> io::Result<()>,
) -> io::Result<bool> {
    // Give up before deleting other drafts: a writer that has already lost must not make others
    // lose.
    if read(path)?.as_ref() != old || !draft.try_exists()? {
        return Ok(false);
    }
    for entry in fs::read_dir(path.with_file_name("."))? {
        let name = entry?.file_name();
        if name.to_string_lossy().starts_with(DRAFT) && Some(&*name) != draft.file_name() {
            existing(fs::remove_file(path.with_file_name(name)))?;
        }
    }
    Ok(read(path)?.as_ref() == old && existing(change())?.is_some())
}

/// Takes the kernel's file lock, which is released when its process ends. If the lock's holder is
/// paused, this replaces the lock file.
fn lock(root: &Path, path: &Path) -> io::Result<File> {
    loop {
        for _ in 0..LOCK_POLLS {
            let file = match File::create_new(path) {
                Ok(file) => inherit(root, file, FILE_MODES)?,
                Err(_) => File::options().create(true).append(true).open(path)?,
            };
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_POLL_INTERVAL),
                Err(TryLockError::Error(error)) => {
                    return Err(io::Error::other(format!(
                        "its file system cannot lock: {error}"
                    )));
                }
            }
        }
        existing(fs::remove_file(path))?;
    }
}

fn read(path: &Path) -> io::Result<Option<Bytes>> {
    let Some(file) = existing(File::open(path))? else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    file.take(POINTER_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(Some(bytes.into()))
}

fn create(root: &Path, path: &Path) -> io::Result<File> {
    // A concurrent prune can remove each folder on the path while that folder is still empty, but
    // only once. So allow one try for each of those folders.
    for _ in path.ancestors() {
        if let Some(file) = existing(create_with_folders(root, path))? {
            return Ok(file);
        }
    }
    create_with_folders(root, path)
}

fn create_with_folders(root: &Path, path: &Path) -> io::Result<File> {
    let folders: Vec<_> = path
        .ancestors()
        .skip(1)
        .take_while(|folder| *folder != root)
        .collect();
    for folder in folders.into_iter().rev() {
        match fs::create_dir(folder) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
            created => created?,
        }
        // Set the folder's owners and mode, unless another user has replaced it with a link.
        let opened = File::open(folder)?;
        let created = fs::symlink_metadata(folder)?;
        if created.is_dir() && opened.metadata()?.ino() == created.ino() {
            inherit(root, opened, FOLDER_MODES)?;
        }
    }
    // The file may exist, because each try writes its markers again.
    if path.exists() {
        existing(fs::remove_file(path))?;
    }
    inherit(root, File::create_new(path)?, FILE_MODES)
}

/// Gives a new file the owners and mode of the root folder, as far as this user is permitted to.
/// That way, one writer's umask or `sudo` cannot shut out the next writer. Nothing is copied from a
/// root folder that has the sticky bit, such as `/tmp`.
fn inherit(root: &Path, file: File, modes: u32) -> io::Result<File> {
    let model = fs::metadata(root)?;
    if model.mode() & STICKY == 0 {
        let has_group = fchown(&file, None, Some(model.gid())).is_ok();
        // If the file keeps a different group than the root's, that group gets only the rights of
        // "others".
        let modes = if has_group {
            modes
        } else {
            modes & (0o707 | (model.mode() & 0o7) << 3)
        };
        drop(file.set_permissions(fs::Permissions::from_mode((model.mode() | 0o700) & modes)));
        drop(fchown(&file, Some(model.uid()), None));
    }
    Ok(file)
}

/// Flushes every folder between the root and `path`, because the writer that created such a folder
/// may not have flushed it yet.
fn sync_parents(root: &Path, path: &Path) -> io::Result<()> {
    path.ancestors()
        .take_while(|folder| *folder != root)
        .try_for_each(sync_parent)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}

fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
