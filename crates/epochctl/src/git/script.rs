//! Writes the script of a hook, which git may run at any moment.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::NamedTempFile;

use crate::git::error::RepositoryError;

/// Atomically replaces a script's text, unless it is already the same. The script is executable by
/// everyone.
pub(crate) fn replace(path: &Path, text: &str) -> Result<(), RepositoryError> {
    let is_executable = path
        .metadata()
        .is_ok_and(|metadata| metadata.permissions().mode() & 0o111 == 0o111);
    if is_executable && fs::read(path).is_ok_and(|content| content == text.as_bytes()) {
        return Ok(());
    }
    write(path, text).map_err(|source| RepositoryError::UnwritableHook {
        path: path.to_owned(),
        source,
    })
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    let folder = path.parent().unwrap_or(Path::new("."));
    fs::create_dir_all(folder)?;
    let mut file = NamedTempFile::new_in(folder)?;
    file.write_all(text.as_bytes())?;
    file.as_file()
        .set_permissions(Permissions::from_mode(0o755))?;
    file.as_file().sync_all()?;
    // Close the file first, because Linux does not run a file that is open for writing.
    Ok(file.into_temp_path().persist(path)?)
}
