//! Saves the objects below a prefix as the files of a local folder.
//!
//! Invariant: no key leads out of the folder, and no file is replaced before all objects have arrived
//! and matched their digests.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;

use super::download::Download;
use super::error::{ObjectError, ObjectResult};
use super::key::{Key, folder_prefix, is_relative_path};
use super::limits::PARALLEL_REQUESTS;
use super::pointer::Listing;
use super::store::Store;
use super::tree::{draft_name, keys_from};

/// What [`get_folder`](super::ObjectGuard::get_folder) has saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SavedFolder {
    /// The scope's revision that all files belong to, for a write's `expected_revision`.
    pub revision: u64,
    /// How many objects were saved.
    pub objects: u64,
    /// The objects' total size, in bytes.
    pub bytes: u64,
}

/// Saves all objects of `listing`. Each key begins with `prefix`.
pub(super) async fn run(
    store: &dyn Store,
    listing: &Listing,
    prefix: &str,
    folder: &Path,
    report: &(dyn Fn(u64) + Sync),
) -> ObjectResult<SavedFolder> {
    let keys: Vec<_> = listing.objects.keys().cloned().collect();
    let names = keys.iter().map(|key| file_name(listing, prefix, key));
    let names: Vec<PathBuf> = names.collect::<ObjectResult<_>>()?;
    let staging = RemovedOnDrop(Arc::new(Staging {
        drafts: folder.join(draft_name()),
        folder: folder.to_owned(),
        is_removed: RwLock::new(false),
    }));
    let saved = async {
        let staging = &staging.0;
        let targets = names.clone();
        let root = Path::new("");
        staging
            .step(root, move |own, _| own.create(&targets))
            .await?;
        stream::iter(keys.into_iter().zip(names.clone()))
            .map(|(key, name)| async move {
                let mut download = Download::begin_listed(store, listing, &key).await?;
                let file = Arc::new(staging.step(&name, Staging::create_draft).await?);
                while let Some(chunk) = download.next().await? {
                    report(chunk.len() as u64);
                    let file = Arc::clone(&file);
                    let writing = staging.step(&name, move |_, _| (&*file).write_all(&chunk));
                    writing.await?;
                }
                report(0);
                ObjectResult::Ok(())
            })
            .buffer_unordered(PARALLEL_REQUESTS)
            .try_collect::<()>()
            .await?;
        // Check the subfolders again, because one may have changed during the download.
        let targets = names.clone();
        staging
            .step(root, move |own, _| own.check_subfolders(&targets))
            .await?;
        for name in &names {
            staging.step(name, Staging::move_into_place).await?;
            report(0);
        }
        ObjectResult::Ok(())
    }
    .await;
    // Drop the staging folder on a blocking thread, because it may have many drafts to remove.
    drop(tokio::task::spawn_blocking(move || drop(staging)).await);
    saved.map(|()| SavedFolder {
        revision: listing.state.revision,
        objects: names.len() as u64,
        bytes: listing
            .objects
            .values()
            .fold(0, |sum, object| sum.saturating_add(object.size)),
    })
}

/// Converts a key to a relative path. Any writer of the scope can choose keys, so they are
/// untrusted.
fn file_name(listing: &Listing, prefix: &str, key: &Key) -> ObjectResult<PathBuf> {
    let refused = |fault: &str| {
        ObjectError::Invalid(format!(
            "the key {:?} cannot be a file: {fault}; nothing was saved; get it alone, and delete it or \
             give another prefix",
            key.as_str()
        ))
    };
    let name = key.as_str().strip_prefix(prefix);
    let name = name.filter(|name| is_relative_path(name));
    let name = name.ok_or_else(|| refused("it has an empty part, `.` or `..`"))?;
    if let Some(other) = keys_from(&listing.objects, &folder_prefix(key.as_str())).next() {
        return Err(refused(&format!(
            "{:?} needs it as a folder",
            other.as_str()
        )));
    }
    Ok(name.into())
}

/// A private folder of drafts, within the target.
struct Staging {
    folder: PathBuf,
    drafts: PathBuf,
    /// Whether the drafts were removed. Each step holds this lock, so that no step creates a draft
    /// after the removal.
    is_removed: RwLock<bool>,
}

impl Staging {
    /// Runs `work` for the file `name` in a thread.
    async fn step<T: Send + 'static>(
        self: &Arc<Self>,
        name: &Path,
        work: impl FnOnce(&Self, &Path) -> io::Result<T> + Send + 'static,
    ) -> ObjectResult<T> {
        let own = Arc::clone(self);
        let own_name = name.to_owned();
        let task = tokio::task::spawn_blocking(move || {
            let is_removed = own
                .is_removed
                .read()
                .unwrap_or_else(PoisonError::into_inner);
            match *is_removed {
                true => Err(ErrorKind::Interrupted.into()),
                false => work(&own, &own_name),
            }
        });
        let result = task.await.unwrap_or_else(|error| Err(error.into()));
        result.map_err(|source| ObjectError::Target {
            path: self.folder.join(name),
            source,
        })
    }

    /// Creates the staging folder, after checking that each file can be moved to its target.
    fn create(&self, names: &[PathBuf]) -> io::Result<()> {
        fs::create_dir_all(&self.folder)?;
        self.check_subfolders(names)?;
        for name in names {
            let fault = match fs::symlink_metadata(self.folder.join(name)) {
                Ok(old) if old.is_file() || old.is_symlink() => continue,
                Ok(_) => "it exists, and is no regular file".to_owned(),
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => error.to_string(),
            };
            return Err(io::Error::other(format!("{name:?}: {fault}")));
        }
        DirBuilder::new().mode(0o700).create(&self.drafts)
    }

    /// Refuses a subfolder that is a link or is on another file system. A link could lead out of
    /// the target, or map two keys to one file. A rename cannot cross file systems.
    fn check_subfolders(&self, names: &[PathBuf]) -> io::Result<()> {
        let device = fs::metadata(&self.folder)?.dev();
        let subfolders = names.iter().flat_map(|name| name.ancestors().skip(1));
        let subfolders = subfolders.filter(|path| !path.as_os_str().is_empty());
        for subfolder in subfolders.into_iter().collect::<BTreeSet<_>>() {
            let fault = match fs::symlink_metadata(self.folder.join(subfolder)) {
                Ok(old) if old.is_symlink() => "is a link",
                Ok(old) if !old.is_dir() => "is a file, where the objects need a folder",
                Ok(old) if old.dev() != device => "is on another file system",
                // Any other fault is reported when the files in this subfolder are checked.
                Ok(_) | Err(_) => continue,
            };
            return Err(io::Error::other(format!(
                "{subfolder:?} {fault}; nothing was saved; move it away, or give another folder"
            )));
        }
        Ok(())
    }

    /// Creates a draft under the file's real name, so that this fails if the file system maps two
    /// keys to one file.
    fn create_draft(&self, name: &Path) -> io::Result<File> {
        let draft = self.drafts.join(name);
        fs::create_dir_all(draft.parent().unwrap_or(&self.drafts))?;
        File::create_new(draft)
    }

    /// Renames a draft to its target. A replaced file's mode is kept, and so are its owners as far
    /// as this user may set them.
    fn move_into_place(&self, name: &Path) -> io::Result<()> {
        let draft = self.drafts.join(name);
        let target = self.folder.join(name);
        match fs::symlink_metadata(&target) {
            Ok(old) if old.is_file() => {
                drop(chown(&draft, None, Some(old.gid())));
                drop(fs::set_permissions(
                    &draft,
                    Permissions::from_mode(old.mode() & 0o777),
                ));
                drop(chown(&draft, Some(old.uid()), None));
            }
            _ => fs::create_dir_all(target.parent().unwrap_or(&self.folder))?,
        }
        fs::rename(draft, target)
    }
}

/// Removes the drafts when it is dropped, so that they are removed even if the call is cancelled.
struct RemovedOnDrop(Arc<Staging>);

impl Drop for RemovedOnDrop {
    fn drop(&mut self) {
        *self
            .0
            .is_removed
            .write()
            .unwrap_or_else(PoisonError::into_inner) = true;
        drop(fs::remove_dir_all(&self.0.drafts));
    }
}
