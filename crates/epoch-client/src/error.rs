//! The error of every call.

use std::fmt::Display;

use epoch_core::{AttemptNumber, Holder, Reason, Scope, TaskAttempt};
use tonic::Code;

use crate::loss::{GrantLoss, Loss};

/// How an error ends if its cause may be a node of a version before 0.2.0.
pub(crate) const UPGRADE_THE_CLUSTER: &str = "the nodes must be of version 0.2.0 or later (upgrade \
    step \"Stop a cluster older than 0.2.0\" in the changelog of 0.3.0)";

/// Why a call failed. Its text says what happened; [`Error::next_step`] what to do.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
    outcome_unknown: bool,
    /// Replaces the kind's default advice.
    next_step: Option<&'static str>,
    replaced_by: Option<AttemptNumber>,
    /// Boxed, because a larger `Error` would enlarge the future of every call.
    detail: Option<Box<RefusalDetail>>,
}

/// What a refusal says beside its reason.
#[derive(Debug, Clone)]
pub(crate) enum RefusalDetail {
    Overtaken(Overtaken),
    /// Who holds the scope.
    Holder(Holder),
    /// The request's field that is invalid.
    Field(String),
}

/// What the cluster reports about a record write whose request id is too low.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Overtaken {
    /// The highest id of the grant's writes.
    pub(crate) highest: u64,
    /// The cluster remembers the grant's writes with ids above this one. So if the refused write's
    /// id is above it, that write has never taken effect.
    pub(crate) forgotten: u64,
}

/// The kinds of failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// A node or a gateway refused the call, for this reason.
    Refused(Reason),
    /// No node gave a final answer before the deadline. Carries the last reason that a node gave.
    Unavailable(Option<Reason>),
    /// The session is lost or closed.
    SessionLost(Loss),
    /// An argument cannot be used. Nothing was sent.
    Usage,
    /// The answer does not match this version of the API: it is from another service or version.
    Protocol(Code),
}

impl Error {
    fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            outcome_unknown: false,
            next_step: None,
            replaced_by: None,
            detail: None,
        }
    }

    pub(crate) fn refused(reason: Reason, message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Refused(reason), message)
    }

    pub(crate) fn unavailable(reason: Option<Reason>, message: String) -> Self {
        Self::new(ErrorKind::Unavailable(reason), message)
    }

    pub(crate) fn session_lost(loss: Loss) -> Self {
        let message = format!("the session is lost: {loss}");
        Self::new(ErrorKind::SessionLost(loss), message)
    }

    pub(crate) fn grant_lost(scope: &Scope, loss: GrantLoss) -> Self {
        match loss {
            GrantLoss::Session(loss) => Self::session_lost(loss),
            GrantLoss::Superseded | GrantLoss::Transferred => Self::refused(
                Reason::EpochSuperseded,
                format!("the grant of {scope} is lost: {loss}"),
            ),
            GrantLoss::Released => Self::usage(format!("the grant of {scope} was released")),
        }
    }

    pub(crate) fn replaced(attempt: &TaskAttempt, by: AttemptNumber) -> Self {
        let message = format!("{attempt} was replaced by attempt {by}");
        Self::refused(Reason::AttemptReplaced, message).with_replaced_by(Some(by))
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Usage, message)
    }

    pub(crate) fn protocol(code: Code, message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Protocol(code), message)
    }

    /// The error for an answer that does not repeat an option of its request. A node drops the fields
    /// that it does not know, and carries out the rest of the call.
    pub(crate) fn ignored(option: &str) -> Self {
        let message =
            format!("the node has carried out the call without {option}: {UPGRADE_THE_CLUSTER}");
        Self::refused(Reason::Unimplemented, message)
            .with_next_step("upgrade the cluster, and repeat the call")
    }

    /// The error for a feature that nodes before version 0.3.0 lack.
    pub(crate) fn node_too_old(consequence: impl Display) -> Self {
        let message = format!("{consequence}: a node is older than version 0.3.0");
        Self::refused(Reason::Unimplemented, message)
            .with_next_step("upgrade every node, and run `epochctl version raise --to 6`")
    }

    pub(crate) fn malformed(rpc: &str, fault: impl Display) -> Self {
        let message = format!("the node's answer to {rpc} is malformed: {fault}");
        Self::protocol(Code::Internal, message)
    }

    pub(crate) fn with_outcome_unknown(mut self, unknown: bool) -> Self {
        self.outcome_unknown = unknown;
        self
    }

    pub(crate) fn with_next_step(mut self, next_step: &'static str) -> Self {
        self.next_step = Some(next_step);
        self
    }

    pub(crate) fn with_replaced_by(mut self, by: Option<AttemptNumber>) -> Self {
        self.replaced_by = by;
        self
    }

    pub(crate) fn with_detail(mut self, detail: Option<RefusalDetail>) -> Self {
        self.detail = detail.map(Box::new);
        self
    }

    pub(crate) fn overtaken(&self) -> Option<Overtaken> {
        match self.detail.as_deref()? {
            RefusalDetail::Overtaken(overtaken) => Some(*overtaken),
            _ => None,
        }
    }

    pub(crate) fn is_about_field(&self, name: &str) -> bool {
        matches!(self.detail.as_deref(), Some(RefusalDetail::Field(field)) if field == name)
    }

    /// For `SCOPE_HELD` and `WAIT_EXPIRED`, the scope's holder. `None` if the caller may not read the
    /// scope, or has asked for any one of a set.
    #[must_use]
    pub fn holder(&self) -> Option<&Holder> {
        match self.detail.as_deref()? {
            RefusalDetail::Holder(holder) => Some(holder),
            _ => None,
        }
    }

    /// For `ATTEMPT_REPLACED`, the task's highest attempt.
    #[must_use]
    pub fn replaced_by(&self) -> Option<AttemptNumber> {
        self.replaced_by
    }

    /// What kind of failure this is.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the reason of the refusal, or of the last try before the deadline.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        match self.kind {
            ErrorKind::Refused(reason) => Some(reason),
            ErrorKind::Unavailable(reason) => reason,
            ErrorKind::SessionLost(Loss::Expired | Loss::Lapsed | Loss::Stalled | Loss::Denied) => {
                Some(Reason::SessionExpired)
            }
            ErrorKind::SessionLost(Loss::Closed) | ErrorKind::Usage | ErrorKind::Protocol(_) => {
                None
            }
        }
    }

    /// Whether the call may have taken effect, or still may. To find out, repeat it with the same
    /// request id (or open id).
    #[must_use]
    pub fn outcome_unknown(&self) -> bool {
        self.outcome_unknown
    }

    /// What to do next.
    #[must_use]
    pub fn next_step(&self) -> &'static str {
        if let Some(next_step) = self.next_step {
            return next_step;
        }
        match self.kind {
            ErrorKind::Refused(reason) => reason.next_step(),
            ErrorKind::Unavailable(_) if self.outcome_unknown => {
                "the outcome is unknown; try again with the same ids"
            }
            ErrorKind::Unavailable(None | Some(Reason::NoLeader | Reason::NoQuorum)) => {
                "check that a majority of the nodes runs, then try again"
            }
            ErrorKind::Unavailable(Some(reason)) => reason.next_step(),
            ErrorKind::SessionLost(_) => Reason::SessionExpired.next_step(),
            ErrorKind::Usage => "correct the call",
            ErrorKind::Protocol(_) => "check that the endpoints are epochd nodes of this version",
        }
    }
}
