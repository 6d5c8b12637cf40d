//! The gateway's own error for a caller, in place of an answer of the upstream.
//!
//! `http/answer.rs` turns it into an HTTP response, and `mcp/result.rs` into a tool's result.

use std::fmt::Display;

use epoch_core::Reason;
use uuid::Uuid;

#[derive(Debug, Clone)]
pub(crate) struct Refusal {
    pub(crate) reason: Reason,
    /// The cause and the next step. A language model may read this text, so it never says how to
    /// acquire a scope.
    pub(crate) detail: String,
    /// The open call that the refusal is about.
    pub(crate) call: Option<Uuid>,
    /// For a write that is refused as superseded, whether its intent had already taken effect.
    pub(crate) intent_recorded: bool,
    /// For a reused intent, how its first call ended. The text completes a sentence that begins
    /// with "the first call".
    pub(crate) first_call: Option<String>,
}

pub(crate) type Result<T, E = Refusal> = std::result::Result<T, E>;

impl Refusal {
    pub(crate) fn new(reason: Reason, detail: impl Display) -> Self {
        Self {
            reason,
            detail: format!("{detail:#}"),
            call: None,
            intent_recorded: false,
            first_call: None,
        }
    }

    /// Builds a refusal whose detail is `cause`, followed by the reason's standard next step.
    pub(crate) fn because(reason: Reason, cause: impl Display) -> Self {
        Self::new(reason, format!("{cause:#}; {}", reason.next_step()))
    }

    pub(crate) fn invalid(detail: impl Display) -> Self {
        Self::new(Reason::InvalidArgument, detail)
    }

    pub(crate) fn uncertified(detail: impl Display) -> Self {
        Self::new(Reason::CertificateInvalid, detail)
    }

    pub(crate) fn not_forwarded(cause: impl Display) -> Self {
        Self::because(Reason::NotForwarded, cause)
    }

    pub(crate) fn too_large(bytes_max: usize) -> Self {
        let detail =
            format!("the request has over {bytes_max} bytes; send less, or raise body_max");
        Self::new(Reason::TooLarge, detail)
    }

    pub(crate) fn reused(cause: &str, first_call: String) -> Self {
        let detail = format!(
            "the first call under this intent {first_call}: {cause}; an operator can free the id with \
             `epoch-gateway reopen`"
        );
        Self {
            first_call: Some(first_call),
            ..Self::new(Reason::IntentReused, detail)
        }
    }

    pub(crate) fn open_call(reason: Reason, call: Uuid, state: impl Display) -> Self {
        Self {
            call: Some(call),
            ..Self::because(reason, format!("the call {call} {state}"))
        }
    }
}

/// Prepares a caller's text for a message or a record: truncates it, and leaves no control
/// characters in it.
pub(crate) fn excerpt(text: &str) -> String {
    text.chars()
        .filter(|letter| !letter.is_control())
        .take(200)
        .collect()
}
