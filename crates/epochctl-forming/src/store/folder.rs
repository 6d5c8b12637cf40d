//! A key store in a folder. Only its owner can read the files.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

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

pub(super) fn create(folder: &Path, entry: &str, text: &str) -> Result<String, StoreError> {
    let path = folder.join(entry);
    let create = || {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        let mut file = NamedTempFile::new_in(folder)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        if let Err(failed) = file.persist_noclobber(&path)
            && failed.error.kind() != ErrorKind::AlreadyExists
        {
            return Err(failed.error);
        }
        File::open(folder)?.sync_all()?;
        read_text(&path)
    };
    create().map_err(|error| StoreError::File(path.clone(), error))
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?.take(ENTRY_BYTES_MAX);
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        return Err(ErrorKind::FileTooLarge.into());
    }
    let bytes = epoch_core::to_utf8(&bytes).map_err(io::Error::other)?;
    String::from_utf8(bytes.into_owned()).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_text_of_an_entry_stays() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("keys");
        assert_eq!(read(&folder, "a").unwrap(), None);
        for text in ["first", "second"] {
            assert_eq!(create(&folder, "a", text).unwrap(), "first");
        }
        assert_eq!(folder.read_dir().unwrap().count(), 1);
    }
}
