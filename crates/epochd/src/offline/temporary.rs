//! Temporary folders for a node's state, which has session ids and records.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::TempDir;

/// Creates a temporary folder in `parent` that only its owner can enter. By default, `tempfile` lets
/// every user read its folders.
///
/// # Errors
/// Fails if `parent` cannot be written.
pub fn private_folder_in(parent: &Path) -> io::Result<TempDir> {
    tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
}
