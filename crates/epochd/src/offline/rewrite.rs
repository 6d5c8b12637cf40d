//! This file replaces the contents of an operator's file, and preserves the file's links, mode and
//! owner.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use tempfile::NamedTempFile;

/// Durably gives an existing file new contents. Links to it, its mode and its owner stay.
///
/// Normally a rename replaces the file atomically. If that would lose a hard link or the owner, or
/// if the file is a mount point, the file is overwritten instead, while a complete copy is on the
/// disk beside it.
pub(crate) fn rewrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    let old = fs::metadata(&path)?;
    let folder = path.parent().unwrap_or(&path);
    let mut new = NamedTempFile::new_in(folder)?;
    new.write_all(bytes)?;
    let is_alike = fchown(&new, Some(old.uid()), Some(old.gid()))
        .and_then(|()| new.as_file().set_permissions(old.permissions()))
        .is_ok();
    new.as_file().sync_all()?;
    if is_alike && old.nlink() == 1 {
        match new.persist(&path) {
            Ok(_renamed) => return File::open(folder)?.sync_all(),
            Err(failed) if failed.error.kind() == ErrorKind::ResourceBusy => new = failed.file,
            Err(failed) => return Err(failed.error),
        }
    }
    File::open(folder)?.sync_all()?;
    let mut file = File::options().write(true).open(&path)?;
    // Keep the copy from here on: if the write fails half-way, the copy is all that is left.
    new.disable_cleanup(true);
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()?;
    new.close()
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt as _, chown, symlink};

    use super::*;

    #[test]
    fn links_mode_owner_and_neighbours_stay() {
        for has_hard_link in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let at = |name: &str| folder.path().join(name);
            fs::create_dir(at("safe")).unwrap();
            fs::write(at("safe/key"), "old and longer").unwrap();
            fs::write(at("safe/key.tmp"), "the operator's").unwrap();
            fs::set_permissions(at("safe/key"), Permissions::from_mode(0o640)).unwrap();
            // Only root may change the owner. For other users this fails, and the file stays
            // theirs.
            drop(chown(at("safe/key"), Some(12), Some(34)));
            symlink("safe/key", at("link")).unwrap();
            symlink("link", at("outer")).unwrap();
            if has_hard_link {
                fs::hard_link(at("safe/key"), at("hard")).unwrap();
            }
            let attributes = || {
                let file = fs::metadata(at("safe/key")).unwrap();
                (file.mode(), file.uid(), file.gid(), file.nlink())
            };
            let before = attributes();

            rewrite(&at("outer"), b"new").unwrap();
            assert_eq!(fs::read(at("safe/key")).unwrap(), b"new");
            assert_eq!(attributes(), before);
            assert!(at("outer").is_symlink() && at("link").is_symlink());
            assert_eq!(fs::read(at("safe/key.tmp")).unwrap(), b"the operator's");
            assert_eq!(fs::read_dir(at("safe")).unwrap().count(), 2);
        }
    }
}
