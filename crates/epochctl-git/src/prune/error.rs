//! The errors of a prune, and of a change to the retention.

use crate::error::RepositoryError;
use crate::install::InstallError;
use crate::plan::PlanError;

/// Why a prune or a change of the retention has stopped. What it did until then stays in effect,
/// and it can be repeated.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum PruneError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Remote(#[from] PlanError),
    #[error(transparent)]
    Folder(#[from] InstallError),
    #[error("no existing folder was named, and there is no clone here: {0}")]
    NoRepository(#[source] RepositoryError),
    #[error(
        "the server has the guard's hook, which lets no push remove a fence or change the retention"
    )]
    Guarded,
    #[error("other commands keep changing the retention")]
    Contended,
}
