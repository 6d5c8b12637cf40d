//! The hook's refusals.

use std::fmt;

use epoch_core::{Refusal, Scope};
use epoch_guard::document::Denied;

use crate::git::error::RepositoryError;
use crate::git::settings::GUARD_REF;

/// Why the hook refuses a push.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error("{GUARD_REF} is missing")]
    NoSettings,
    #[error("{guarded}, and this push {fault}")]
    Unfenced { guarded: GuardedRef, fault: Fault },
    #[error(transparent)]
    Denied(#[from] Denied),
}

impl From<Refusal> for HookError {
    fn from(refusal: Refusal) -> Self {
        Self::Denied(refusal.into())
    }
}

/// How a push differs from a fenced one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("has no certificate")]
    NoCertificate,
    #[error("is not atomic")]
    NotAtomic,
    #[error("does not add one version to that scope's fence")]
    NoNextVersion,
    #[error("has a fence that does not follow from its certificate")]
    WrongVersion,
    #[error(
        "has a fence without dates; push with epochctl 0.2.0 or later (upgrade step \"Stop a \
         cluster older than 0.2.0\" in the changelog of 0.3.0)"
    )]
    Undated,
    #[error("creates a fence that another push has created meanwhile")]
    FenceExists,
}

/// A ref that only a fenced push may move.
#[derive(Debug, Clone)]
pub(crate) struct GuardedRef {
    pub(super) name: String,
    /// The scope that protects the ref. `None` for one of the guard's own refs.
    pub(super) scope: Option<Scope>,
}

impl fmt::Display for GuardedRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.scope {
            Some(scope) => write!(f, "{} belongs to the scope {scope:?}", self.name),
            None => write!(f, "{} belongs to the guard", self.name),
        }
    }
}
