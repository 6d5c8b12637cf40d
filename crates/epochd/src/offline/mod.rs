//! Commands that work on data folders while no node runs in them.

pub mod backup;
mod first_trust;
mod folders;
pub mod init;
pub mod inspect;
pub mod join;
pub mod restore;
mod rewrite;

use std::path::PathBuf;

pub(crate) use self::first_trust::ROOT_KEY_FILE;

/// The result of a command that creates nodes' folders.
#[derive(Debug)]
pub struct CreatedFolders {
    /// The new data folders.
    pub folders: Vec<PathBuf>,
    /// What the operator must know or do next, a line each.
    pub advice: Vec<String>,
}
