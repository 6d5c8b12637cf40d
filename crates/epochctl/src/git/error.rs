//! The errors that all operations share.

use std::io;
use std::path::PathBuf;

use epoch_core::{NameError, PinError, Scope, StoredTrustError};

/// Why a repository, or what the guard stores in it, cannot be used. The variants' field `name`
/// holds the name of a git ref.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RepositoryError {
    #[error("cannot run git: {0}")]
    CannotRunGit(#[source] io::Error),
    #[error("git failed: {stderr}")]
    GitFailed { stderr: String },
    #[error("this git is too old")]
    GitTooOld,
    #[error("cannot write the hook to {}: {source}", path.display())]
    UnwritableHook { path: PathBuf, source: io::Error },
    #[error("{name} cannot be used: {source}")]
    MalformedRecord {
        name: String,
        source: serde_json::Error,
    },
    #[error("{name} cannot be used: it belongs to the scope {scope:?}")]
    OtherScope { name: String, scope: Scope },
    #[error(
        "{name} is a commit of an older epochctl. Such commits are no longer pushed, because a \
         deploy hook that checks one out deletes the deployed files"
    )]
    Unconverted { name: String },
    #[error("{name} is damaged: {source}")]
    DamagedPin {
        name: &'static str,
        source: PinError,
    },
    #[error("{name} is damaged: {source}")]
    DamagedTrust {
        name: &'static str,
        source: StoredTrustError,
    },
    #[error("{name} has no valid scope: {source}")]
    InvalidScope { name: String, source: NameError },
}
