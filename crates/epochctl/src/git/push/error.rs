//! The errors of a push or a barrier.

use std::path::PathBuf;
use std::{fmt, io};

use epoch_core::{ClusterId, Epoch, Reason};
use epoch_guard::document::Denied;

use crate::git::error::RepositoryError;
use crate::git::plan::PlanError;
use crate::git::settings::GUARD_REF;

/// Why a push or a barrier has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PushError {
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error("cannot read the fence: {stderr}")]
    UnreadableFence { stderr: String, is_final: bool },
    #[error("cannot read {}: {source}", folder.display())]
    UnreadableMemory { folder: PathBuf, source: io::Error },
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(
        "epoch {presented} is below the fence at {fence}, which this clone has seen; the remote \
         lacks that fence, as after a mirror push or a restore"
    )]
    BelowRememberedFence {
        reason: Reason,
        presented: Epoch,
        fence: Epoch,
    },
    #[error("the server trusts cluster {pinned}, and the certificate is from {own}")]
    WrongCluster { pinned: ClusterId, own: ClusterId },
    #[error("the local refs have changed during the push; nothing was pushed")]
    LocalRefsChanged,
    #[error(
        "the intent id was used before for a push that differs in force, push options or signing; \
         nothing was pushed"
    )]
    IntentHadOtherOptions,
    #[error(
        "the intent id was used before to push these commits to other refs; nothing was pushed"
    )]
    IntentHadOtherRefs,
    #[error(
        "the intent id was used before, and this push would also change {refs}, because it follows \
         tags or prunes; nothing was pushed"
    )]
    IntentLacksRefs { refs: String },
    #[error("the server refused: {message}")]
    RefusedByHook { reason: Reason, message: String },
    #[error(
        "the server's hook is an older epochctl, which takes only fences that a deploy hook could \
         check out; nothing was pushed"
    )]
    OutdatedHook,
    #[error(
        "the server does not support atomic pushes, so it cannot refuse a late one; nothing was \
         pushed"
    )]
    AtomicUnsupported,
    #[error("the server has rejected the fence{0}")]
    FenceRejected(GitMessage),
    #[error("the server has {GUARD_REF}, but not the hook's settings")]
    PushOptionsUnsupported,
    #[error("a ref is locked on the server{0}")]
    RefLocked(GitMessage),
    #[error("the server shows one fence to a fetch, and another to a push")]
    InconsistentFence,
    #[error("too many pushes share the scope")]
    Contended,
    #[error("git push failed{0}")]
    Failed(GitMessage),
    #[error(
        "the server has moved the fence, but not all of the pushed refs; those that git does not \
         list as rejected may have moved"
    )]
    PartlyRejected { is_intent_spent: bool },
    #[error("the outcome is unknown: {0}")]
    OutcomeUnknown(#[from] Doubt),
}

/// The reason why the outcome of a push is unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Doubt {
    #[error("the connection failed, and the fence does not show the push yet{0}")]
    Disconnected(GitMessage),
    #[error("the fence has moved too often since the push to show whether it took effect")]
    Overtaken,
    #[error(transparent)]
    FetchFailed(Box<PushError>),
    #[error("{stderr}")]
    DryRunFailed { stderr: String },
}

impl PushError {
    /// Whether the same push may pass in a moment.
    pub(super) fn is_busy(&self) -> bool {
        matches!(self, Self::RefLocked(_) | Self::InconsistentFence)
            || self.is_refused_by_hook(Reason::Overloaded)
    }

    pub(super) fn is_refused_by_hook(&self, with: Reason) -> bool {
        matches!(self, Self::RefusedByHook { reason, .. } if *reason == with)
    }
}

/// What git has printed, as the end of an error's message. It is empty if the user has already seen
/// git's output.
#[derive(Debug)]
pub(crate) struct GitMessage(pub(super) Option<String>);

impl fmt::Display for GitMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(message) => write!(f, " ({message})"),
            None => Ok(()),
        }
    }
}
