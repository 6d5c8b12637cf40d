//! Reads the small checksummed JSON files of a data folder.
//!
//! A damaged file is an error, and never counts as missing: the node would forget its owner, or
//! what its peers have acknowledged.

use std::io;
use std::path::{Path, PathBuf};

use epochd_store::{FileSystem, read_sealed};
use serde::de::DeserializeOwned;

/// Why a checksummed JSON file cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum JsonFileError {
    #[error("{} cannot be read or written", .0.display())]
    Io(PathBuf, #[source] io::Error),
    #[error("{} is damaged: put the file back{}", .0.display(), .1)]
    Damaged(PathBuf, String),
    #[error("{} was not written by epochd: put the right file back{}", .0.display(), .1)]
    Malformed(PathBuf, String, #[source] serde_json::Error),
}

/// Reads and verifies a file. Returns `None` if the file does not exist. `advice` is appended to
/// the message about a damaged file.
pub(crate) fn read<T: DeserializeOwned>(
    fs: &dyn FileSystem,
    path: &Path,
    bytes_max: usize,
    advice: &str,
) -> Result<Option<T>, JsonFileError> {
    let text = match read_sealed(fs, path, bytes_max) {
        Ok(text) => text,
        Err(error) => {
            return match error.kind() {
                io::ErrorKind::NotFound => Ok(None),
                io::ErrorKind::InvalidData => {
                    Err(JsonFileError::Damaged(path.into(), advice.into()))
                }
                _ => Err(JsonFileError::Io(path.into(), error)),
            };
        }
    };
    let parsed = serde_json::from_str(&text).map(Some);
    parsed.map_err(|error| JsonFileError::Malformed(path.into(), advice.into(), error))
}
