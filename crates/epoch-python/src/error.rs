//! Converts errors for Python. They use the same JSON form as the error detail of the PostgreSQL
//! guard.

use std::fmt::Display;

use epoch_client::{Error, ErrorKind, GrantHandle, GrantLoss};
use epoch_core::{Reason, Refusal};
use epoch_guard::object::ObjectError;
use pyo3::create_exception;
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use serde_json::{Value, json};

create_exception!(
    epochd._native,
    Failed,
    PyException,
    "A failure. Its text is JSON."
);

/// An error as JSON, which `epochd._errors.from_json` turns into an exception.
#[derive(Debug, Clone)]
pub(crate) struct ErrorDetail(Value);

impl ErrorDetail {
    /// `kind` names the exception's class, for the cases in which the reason alone does not
    /// determine the class.
    fn new(kind: Option<&str>, reason: Option<Reason>, message: &str, next_step: &str) -> Self {
        let reason = reason.map(Reason::as_str);
        Self(json!({"kind": kind, "reason": reason, "message": message, "next_step": next_step}))
    }

    /// Builds the error for an unusable argument. The message says what to give instead.
    pub(crate) fn usage(message: impl Display) -> Self {
        Self::new(
            None,
            Some(Reason::InvalidArgument),
            &message.to_string(),
            "",
        )
    }

    pub(crate) fn refused(reason: Reason, message: impl Display) -> Self {
        Self::new(None, Some(reason), &message.to_string(), reason.next_step())
    }

    pub(crate) fn damaged_fence(error: impl Display) -> Self {
        Self::new(Some("damaged fence"), None, &error.to_string(), "")
    }

    pub(crate) fn lost(grant: &epoch_client::Grant, loss: GrantLoss) -> Self {
        let reason = match loss {
            GrantLoss::Session(_) | GrantLoss::Released => Reason::SessionExpired,
            GrantLoss::Superseded | GrantLoss::Transferred => Reason::EpochSuperseded,
        };
        let scope = grant.scope().as_str();
        let epoch = grant.epoch().get();
        let message = format!("the grant of {scope:?} at epoch {epoch} is lost: {loss}");
        Self::new(Some("lost"), Some(reason), &message, "")
            .with("scope", scope)
            .with("epoch", epoch)
    }

    /// Builds the error for a handle whose grant the cluster no longer has. Unlike a loss in this
    /// process, that is final for every later step too.
    pub(crate) fn handle_ended(handle: &GrantHandle, reason: Reason) -> Self {
        let (scope, epoch) = (handle.scope().as_str(), handle.epoch().get());
        let message = format!(
            "the grant of {scope:?} at epoch {epoch} is lost: it expired, was released or \
             replaced, or belongs to another principal"
        );
        Self::new(Some("lost"), Some(reason), &message, "")
            .with("scope", scope)
            .with("epoch", epoch)
            .with("handle_ended", true)
    }

    /// Chooses the exception's class, as `kind` does in [`new`](Self::new).
    pub(crate) fn of_kind(self, kind: &str) -> Self {
        self.with("kind", kind)
    }

    pub(crate) fn with(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.0[field] = value.into();
        self
    }

    pub(crate) fn to_json(&self) -> String {
        self.0.to_string()
    }
}

impl From<Error> for ErrorDetail {
    fn from(error: Error) -> Self {
        let (kind, reason) = match error.kind() {
            ErrorKind::Usage => (None, Some(Reason::InvalidArgument)),
            // If a session ends before its grant was handed out, the caller has lost nothing and
            // can try again.
            ErrorKind::Unavailable(_) | ErrorKind::SessionLost(_) => {
                (Some("unavailable"), error.reason())
            }
            ErrorKind::Refused(_) | ErrorKind::Protocol(_) => (None, error.reason()),
        };
        // Replace the Rust client's advice, because it is about request ids, which Python callers
        // never see. The advice for a call that reached no node names the cause, such as a wrong CA.
        let next_step = match reason {
            None if !error.outcome_unknown() => error.next_step(),
            None | Some(Reason::NoLeader | Reason::NoQuorum | Reason::SessionExpired)
                if kind.is_some() =>
            {
                "check the endpoints and that a majority of the nodes runs, then try again"
            }
            _ => error.next_step(),
        };
        let mut detail = Self::new(kind, reason, &error.to_string(), next_step);
        if let Some(holder) = error.holder() {
            detail = detail.with("holder", holder.as_str());
        }
        match error.replaced_by() {
            Some(number) => detail.with("replaced_by", number.get()),
            None => detail,
        }
    }
}

impl From<&Refusal> for ErrorDetail {
    fn from(refusal: &Refusal) -> Self {
        // The refusal's message already ends with the next step.
        Self::new(None, Some(refusal.reason()), &refusal.to_string(), "")
    }
}

impl From<ObjectError> for ErrorDetail {
    fn from(error: ObjectError) -> Self {
        let kind = match error {
            ObjectError::Denied(_) => Some("refused"),
            ObjectError::NotFound { .. } | ObjectError::NothingBelow { .. } => Some("no object"),
            ObjectError::Unconditional { .. } => Some("not ready"),
            ObjectError::Unavailable(_) => Some("unavailable"),
            ObjectError::Unknown(_) => Some("in doubt"),
            _ => None,
        };
        let detail = Self::new(kind, error.reason(), &error.to_string(), "");
        match error {
            ObjectError::NothingBelow { revision, .. } => detail.with("revision", revision),
            _ => detail,
        }
    }
}

impl From<ErrorDetail> for PyErr {
    fn from(failure: ErrorDetail) -> Self {
        Failed::new_err(failure.to_json())
    }
}
