//! The file in which the steps of a pipeline pass a grant's handle on.
//!
//! Unlike other secret files, a handle's file is replaced, because a retried first step finds the
//! file of its earlier run. A file with any other content is never replaced.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use epoch_core::{GRANT_HANDLE_BYTES_MAX, GrantHandle, path_unless_secret};

use crate::exit::{CliError, CliResult};
use crate::files;

const WHAT: &str = "grant's handle";

pub(crate) fn read(path: &Path) -> CliResult<GrantHandle> {
    // The limit allows for UTF-16, with a byte-order mark and a line end.
    let bytes = files::read_file(path, WHAT, 2 * (GRANT_HANDLE_BYTES_MAX + 3))?;
    let unusable = |why: &dyn std::fmt::Display| {
        let message = format!("cannot use {}: {why}", path.display());
        CliError::usage(message, "give the file that `run --detach` wrote")
    };
    let text = epoch_core::decode_text(&bytes).map_err(|error| unusable(&error))?;
    text.parse().map_err(|error| unusable(&error))
}

/// Fails if [`write`] would fail now. It leaves no file behind.
pub(crate) fn check_writable(path: &Path) -> CliResult {
    let refused = |why: &str| {
        let message = format!(
            "cannot write the {WHAT} to {}: {why}",
            path_unless_secret(path)
        );
        Err(CliError::usage(message, "give the name of a new file"))
    };
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    // `file_name` skips a final `/` or `/.`, with which the path can only name a folder.
    if name.is_empty() || !path.as_os_str().as_encoded_bytes().ends_with(name) {
        return refused("that is not a file's name");
    }
    if path == Path::new("-") {
        return refused("stdout belongs to the command");
    }
    let probed = match fs::symlink_metadata(path) {
        Ok(found) if !found.is_file() => return refused("it exists, and is not a regular file"),
        Ok(found) if found.len() > 0 && read(path).is_err() => {
            return refused("it exists, and does not contain a handle");
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(_) | Err(_) => files::temporary_for(path).map(drop),
    };
    probed.map_err(|error| files::unwritable(CliError::usage, WHAT, path, &error))
}

/// Replaces the file atomically. Only its owner can read it.
pub(crate) fn write(path: &Path, handle: &GrantHandle) -> CliResult {
    // Check again, because the command may have created the file.
    check_writable(path)?;
    let written = files::temporary_for(path).and_then(|mut file| {
        writeln!(file, "{handle}")?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    });
    written.map_err(|error| files::unwritable(CliError::local, WHAT, path, &error))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use epoch_core::Epoch;

    use super::*;
    use crate::testing::SESSION_ID;

    fn handle(epoch: u64) -> GrantHandle {
        let session = SESSION_ID.parse().unwrap();
        let epoch = Epoch::new(epoch).unwrap();
        GrantHandle::new(session, "a".parse().unwrap(), epoch, Vec::new(), 1)
    }

    #[test]
    fn an_empty_file_or_an_earlier_handle_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("grant");
        fs::write(&path, "").unwrap();
        for epoch in [1, 2] {
            write(&path, &handle(epoch)).unwrap();
            assert_eq!(read(&path).unwrap(), handle(epoch));
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn another_file_a_link_a_folder_or_a_missing_folder_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name| folder.path().join(name);
        fs::write(path("notes"), "keep me").unwrap();
        symlink("nothing", path("link")).unwrap();
        for name in ["notes", "link", "", "new/", "new/.", "new/grant", "notes/x"] {
            assert!(check_writable(&path(name)).is_err(), "{name}");
        }
    }

    #[test]
    fn a_handle_in_place_of_its_file_is_not_shown() {
        let text = handle(1).to_string();
        let error = read(Path::new(&text)).unwrap_err();
        assert!(!error.text().contains(&text), "{error:?}");
    }
}
