//! The trust file, which keeps a restart from rolling back to an earlier bundle.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use epoch_core::{Bundle, Pins, StoredTrustError, TRUST_BYTES_MAX, Trust};
use tempfile::NamedTempFile;

/// Why the trust file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TrustFileError {
    /// The file cannot be read.
    #[error("cannot read the stored trust {}: {error}; check its owner and permissions", .path.display())]
    Unreadable {
        /// The file's path.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The file's content is not what was stored.
    #[error("{}: {error}", .path.display())]
    Content {
        /// The file's path.
        path: PathBuf,
        /// What is wrong with the content.
        error: StoredTrustError,
    },
}

/// Loads the stored trust. Without a file, trust starts from the pins.
pub(super) fn load(pins: Pins, path: &Path) -> Result<Trust, TrustFileError> {
    let mut content = Vec::new();
    // Read one byte more than the limit, so that a longer file is refused and not truncated.
    let limit = u64::try_from(TRUST_BYTES_MAX + 1).unwrap_or(u64::MAX);
    let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut content));
    let path = path.to_owned();
    match read {
        Ok(_bytes) => Trust::from_json_with_pins(pins, &content)
            .map_err(|error| TrustFileError::Content { path, error }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Trust::new(pins)),
        Err(error) => Err(TrustFileError::Unreadable { path, error }),
    }
}

/// Stores the trust durably.
fn save(trust: &Trust, path: &Path) -> io::Result<()> {
    replace(&resolved(path), &trust.to_json())
}

/// Stores the trust, and whether the follower is cut off.
pub(super) fn save_with_mark(trust: &Trust, is_cut_off: bool, path: &Path) -> io::Result<()> {
    let saved = save(trust, path);
    if is_cut_off {
        return replace(&cut_off_mark(path), &cut_off_text(trust)).and(saved);
    }
    // The removal needs no flush. If a crash undoes it, the follower asks for another proof.
    match fs::remove_file(cut_off_mark(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => saved,
        removed => removed.and(saved),
    }
}

/// Whether the follower that last used this trust file was cut off. A mark counts only for the
/// bundle that it names.
pub(super) fn load_cut_off(trust: &Trust, path: &Path) -> Result<bool, TrustFileError> {
    let path = cut_off_mark(path);
    match fs::read(&path) {
        Ok(content) => Ok(content == cut_off_text(trust).as_bytes()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(TrustFileError::Unreadable { path, error }),
    }
}

/// Returns the mark's content. It is compared after a restart, so it must never change.
fn cut_off_text(trust: &Trust) -> String {
    let last = trust.bundle().map(Bundle::rank).map_or_else(
        || "none".to_owned(),
        |rank| format!("{}/{}", rank.incarnation, rank.sequence),
    );
    format!("The cluster has a root key that no pin names. Last trusted bundle: {last}\n")
}

/// Returns the path of the file that exists beside the trust file while the follower is cut off.
fn cut_off_mark(path: &Path) -> PathBuf {
    let mut mark = resolved(path).into_os_string();
    mark.push(".cut-off");
    mark.into()
}

/// Returns the path to which any symbolic links lead.
fn resolved(path: &Path) -> PathBuf {
    // Follow the links one by one, because the last may lead to a file that does not exist yet.
    // Linux follows at most 40.
    let follow = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
    let links = std::iter::successors(Some(path.to_owned()), follow);
    links.take(41).last().unwrap_or_default()
}

/// Replaces the file atomically and durably. This preserves the file's mode and owner.
fn replace(path: &Path, content: &str) -> io::Result<()> {
    let folder = match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        Some(_) | None => Path::new("."),
    };
    // Temporary files are made with 0600, whatever the umask.
    let mut file = NamedTempFile::new_in(folder)?;
    file.write_all(content.as_bytes())?;
    if let Ok(old) = fs::metadata(path) {
        // Ignore errors: only root can change a file's owner, and storing the trust matters more.
        drop(fchown(&file, Some(old.uid()), Some(old.gid())));
        file.as_file().set_permissions(old.permissions())?;
    }
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use epoch_core::{ClusterId, VerifyingKey};

    use super::*;

    #[test]
    fn a_linked_file_is_written_through_its_link_and_keeps_its_mode() {
        let trust = Trust::new(epoch_core::Pin {
            cluster: ClusterId(uuid::Uuid::from_u128(1)),
            root: VerifyingKey::new([4; 32]),
        });
        let folder = tempfile::tempdir().unwrap();
        let link = folder.path().join("link");
        let real = folder.path().join("real");
        symlink("real", &link).unwrap();
        save(&trust, &link).unwrap();
        fs::set_permissions(&real, fs::Permissions::from_mode(0o640)).unwrap();
        save(&trust, &link).unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::metadata(&real).unwrap().mode() & 0o777, 0o640);
    }
}
