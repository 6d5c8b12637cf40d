//! The trust file, which keeps a restart from rolling back to an older bundle.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use epoch_core::{Pin, StoredTrustError, TRUST_BYTES_MAX, Trust};
use tempfile::NamedTempFile;

/// Why the trust file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TrustFileError {
    /// The file cannot be read.
    #[error("cannot read the stored trust {}: {error}; check its owner and permissions", .path.display())]
    Unreadable {
        /// Which file.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// Its content is not what was stored.
    #[error("{}: {error}", .path.display())]
    Content {
        /// Which file.
        path: PathBuf,
        /// What is wrong with it.
        error: StoredTrustError,
    },
}

/// Loads the stored trust. Without a file, trust starts from the pin.
pub(super) fn load(pin: Pin, path: &Path) -> Result<Trust, TrustFileError> {
    let mut content = Vec::new();
    // One byte above the limit, so that a longer file is refused and not truncated.
    let limit = u64::try_from(TRUST_BYTES_MAX + 1).unwrap_or(u64::MAX);
    let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut content));
    let path = path.to_owned();
    match read {
        Ok(_bytes) => {
            Trust::from_json(pin, &content).map_err(|error| TrustFileError::Content { path, error })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Trust::new(pin)),
        Err(error) => Err(TrustFileError::Unreadable { path, error }),
    }
}

/// Replaces the file atomically and durably.
pub(super) fn save(trust: &Trust, path: &Path) -> io::Result<()> {
    let folder = match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        Some(_) | None => Path::new("."),
    };
    // Temporary files are made with 0600, whatever the umask.
    let mut file = NamedTempFile::new_in(folder)?;
    file.write_all(trust.to_json().as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(folder)?.sync_all()
}
