//! The guard's errors.

use std::path::PathBuf;

use epoch_core::{Reason, Scope};

use super::key::Key;
use super::limits::{BATCH_OBJECTS_MAX, LISTING_BYTES_MAX};
use crate::document::Denied;

pub(super) type ObjectResult<T> = Result<T, ObjectError>;

/// Why an operation failed. Each message ends with the next step.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ObjectError {
    /// The guard refused the operation. The objects are unchanged. If the certificate was above the
    /// fence, the fence was raised anyway.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The URL, an option, a key or a file of a batch is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The scope has no such object.
    #[error("the scope {scope:?} has no object {:?}; list its keys, and check the URL", key.as_str())]
    NotFound {
        /// The scope.
        scope: Scope,
        /// The key.
        key: Key,
    },
    /// The store failed the probe.
    #[error(
        "the store {store} cannot refuse a late write: it {fault}; nothing was written; use a store \
         and proxy that honour conditional writes"
    )]
    Unconditional {
        /// The store's URL and endpoint.
        store: String,
        /// What the store did wrong.
        fault: &'static str,
    },
    /// The scope's list of objects is full.
    #[error(
        "the scope's list of objects would exceed {LISTING_BYTES_MAX} bytes; delete some, or use more scopes"
    )]
    Full,
    /// A pointer does not parse, or an object is not what the pointer says.
    #[error("{path} cannot be used: {detail}; restore it, or upgrade if a newer version wrote it")]
    Damaged {
        /// The path of the damaged pointer or object.
        path: String,
        /// The defect.
        detail: String,
    },
    /// The caller's content could not be read. Nothing was changed.
    #[error("cannot read the content: {0}; nothing was changed; check its source")]
    Content(std::io::Error),
    /// The store denies the caller a right, as with read-only keys or a read-only mount.
    #[error("{0}")]
    Forbidden(String),
    /// The store failed in another way that a retry cannot fix.
    #[error("{0}")]
    Store(String),
    /// The store did not answer, or is overloaded.
    #[error("{0}; check the store, and try again")]
    Unavailable(String),
    /// The write may have taken effect, or still may.
    #[error("the outcome is unknown: {0}. Read the scope, or retry if the write has an intent id")]
    Unknown(String),
    /// The store failed a prune's probe.
    #[error(
        "the store {store} does not honour If-Match on a delete, so a prune could remove a fence that \
         has moved; nothing was pruned; upgrade the store, or prune only intents"
    )]
    UnconditionalDelete {
        /// The store's URL and endpoint.
        store: String,
    },
    /// One write has more objects than a scope has room for.
    #[error(
        "the write has more than {BATCH_OBJECTS_MAX} objects; nothing was written; check the folder, \
         pack the files into archives, or use more scopes"
    )]
    TooManyObjects,
    /// The scope has no object below the prefix.
    #[error("the scope {scope:?} has no object below {prefix:?}; list its keys, and check the URL")]
    NothingBelow {
        /// The scope.
        scope: Scope,
        /// The prefix.
        prefix: String,
        /// The scope's revision when its objects were listed.
        revision: u64,
    },
    /// A local file or folder could not be written.
    #[error(
        "cannot save to {path:?}: {source}; check that path, its permissions and the free space"
    )]
    Target {
        /// The file or folder.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
}

impl ObjectError {
    /// Returns the stable reason for this error. A failure of the store, or a failure to read the
    /// content, has no reason.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Denied(denied) => Some(denied.reason()),
            Self::Invalid(_) => Some(Reason::InvalidArgument),
            Self::NotFound { .. } | Self::NothingBelow { .. } => Some(Reason::NotFound),
            Self::Unconditional { .. } | Self::UnconditionalDelete { .. } => {
                Some(Reason::Unimplemented)
            }
            Self::Full | Self::TooManyObjects => Some(Reason::TooLarge),
            _ => None,
        }
    }

    /// Whether the same call can succeed later.
    #[must_use]
    pub fn retryable(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Unknown(_))
    }

    /// Whether this is [`Forbidden`](Self::Forbidden).
    #[must_use]
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Forbidden(_))
    }

    pub(super) fn damaged(path: &str, detail: impl ToString) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            detail: detail.to_string(),
        }
    }
}
