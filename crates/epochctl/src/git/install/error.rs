//! The errors of installing and removing the guard.

use std::path::PathBuf;

use crate::git::error::RepositoryError;

/// Why the guard was not installed, changed or removed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InstallError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error("root would leave files that the repository's owner cannot change")]
    RunByRoot { owner: u32 },
    #[error("{} belongs to another program, and git runs only one", path.display())]
    ForeignHook { path: PathBuf },
    #[error(
        "with receive.denyCurrentBranch=updateInstead, git changes the files before it checks the \
         fence"
    )]
    UpdatesWorktree,
    #[error("the guard is not installed yet")]
    NotInstalled,
    #[error("the guard has another pin, {installed}")]
    OtherPin { installed: String },
    #[error("a pin that the guard has dropped is listed after a newer one")]
    FormerPin,
    #[error("no rule is for {branch:?}")]
    NoSuchRule { branch: String },
    #[error("no branch can be named {branch:?}")]
    InvalidBranch { branch: String },
}
