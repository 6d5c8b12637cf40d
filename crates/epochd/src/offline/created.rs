//! What `init`, `join` and `restore` report.

use std::path::PathBuf;

/// The result of a command that creates nodes' folders.
#[derive(Debug)]
pub struct CreatedFolders {
    /// The new data folders.
    pub folders: Vec<PathBuf>,
    /// What the operator must know or do next, a line each.
    pub advice: Vec<String>,
}
