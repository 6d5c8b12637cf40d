//! A key store in a folder. Only its owner can read the files.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use epochd_enrolment::git_ignore;
use tempfile::NamedTempFile;

use super::StoreError;

/// The largest entry, which is more than any set of CAs needs.
const ENTRY_BYTES_MAX: u64 = 1 << 20;

pub(super) fn read(folder: &Path, entry: &str) -> Result<Option<String>, StoreError> {
    let path = folder.join(entry);
    match read_text(&path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::File(path, error)),
    }
}

pub(super) fn swap(
    folder: &Path,
    entry: &str,
    old: Option<&str>,
    text: &str,
) -> Result<String, StoreError> {
    let path = folder.join(entry);
    let swap = || {
        let is_new = !folder.exists();
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        git_ignore::keys(folder, is_new)?;
        let mut file = NamedTempFile::new_in(folder)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        match (file.persist_noclobber(&path), old) {
            (Ok(_created), _) => {}
            (Err(failed), _) if failed.error.kind() != ErrorKind::AlreadyExists => {
                return Err(failed.error);
            }
            (Err(failed), Some(old)) => replace(folder, &path, old, failed.file)?,
            (Err(_exists), None) => {}
        }
        File::open(folder)?.sync_all()?;
        read_text(&path)
    };
    swap().map_err(|error| StoreError::File(path.clone(), error))
}

/// Puts `new` in the place of the file `path`, if that has the text `old`.
fn replace(folder: &Path, path: &Path, old: &str, new: NamedTempFile) -> io::Result<()> {
    let lock = File::open(folder)?;
    // Go on without the lock if it fails, because NFS cannot lock a folder.
    drop(lock.lock());
    if read_text(path)? == old {
        // The operator may have let clients read the file.
        new.as_file()
            .set_permissions(path.metadata()?.permissions())?;
        new.persist(path)?;
    }
    Ok(())
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?.take(ENTRY_BYTES_MAX);
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        return Err(ErrorKind::FileTooLarge.into());
    }
    let text = epoch_core::decode_text(&bytes).map_err(io::Error::other)?;
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_an_entry_stays_unless_the_writer_knows_it() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("keys");
        assert_eq!(read(&folder, "a").unwrap(), None);
        for text in ["first", "second"] {
            assert_eq!(swap(&folder, "a", None, text).unwrap(), "first");
        }
        for text in ["third", "fourth"] {
            assert_eq!(swap(&folder, "a", Some("first"), text).unwrap(), "third");
        }
        assert_eq!(folder.read_dir().unwrap().count(), 2, "with .gitignore");
    }
}
