//! The errors of the owner's commands.

use epoch_core::Incarnation;

use crate::git::error::RepositoryError;
use crate::git::install::InstallError;
use crate::git::plan::PlanError;

/// Why a command of the repository's owner has stopped. What it did until then stays in effect,
/// and it can be repeated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpkeepError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Remote(#[from] PlanError),
    #[error(transparent)]
    Folder(#[from] InstallError),
    #[error("no existing folder was named, and there is no clone here: {0}")]
    NoRepository(#[source] RepositoryError),
    #[error("the server has the guard's hook, which lets only a scope's holder push to its refs")]
    Guarded,
    #[error("the hook trusts incarnation {trusted}, which is above the cluster's {current}")]
    HookAhead {
        trusted: Incarnation,
        current: Incarnation,
    },
    #[error("other commands keep changing the same refs")]
    Contended,
}
