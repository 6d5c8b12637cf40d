//! The API's error: how each internal error maps to it, and its gRPC and JSON forms.

use std::fmt::Display;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use epoch_core::Reason;
use epoch_proto::{http_status, reason_of, refusal};
use epochd_consensus::{BackupError, ChangeError, HandOverError, NoSuccessor};
use epochd_machine::{CommandError, Outcome};
use epochd_node::{CheckError, ProposeError, RenewError, Unready};
use serde_json::json;
use tonic::Status;
use tonic_types::StatusExt as _;

/// The longest error message, not counting the advice that is appended to it.
const MESSAGE_BYTES_MAX: usize = 512;

/// Why a call was refused, and what the caller should do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    /// The machine-readable cause. It determines the gRPC and HTTP status codes.
    pub reason: Reason,
    /// The explanation for people.
    pub message: String,
    /// Name-value pairs such as `("epoch", "42")`, in a fixed order.
    details: Vec<(String, String)>,
    /// If this node's access check denied the call, this is the number of the newest audit record in
    /// the state that the check used.
    pub(crate) denied_as_of: Option<u64>,
}

impl ApiError {
    /// Builds an error whose message ends with the standard advice for `reason`.
    pub fn new(reason: Reason, message: impl Display) -> Self {
        let message = format!("{}; {}", truncated(message), reason.next_step());
        Self::verbatim(reason, message)
    }

    /// Builds an error from a message that already contains its own advice.
    pub fn verbatim(reason: Reason, message: String) -> Self {
        Self {
            reason,
            message,
            details: Vec::new(),
            denied_as_of: None,
        }
    }

    pub(crate) fn with_detail(mut self, name: &str, value: impl Display) -> Self {
        self.details.push((name.to_owned(), value.to_string()));
        self
    }

    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::new(Reason::InvalidArgument, message)
    }

    /// Builds the error for a request's field that is malformed or out of range.
    pub fn field(field: &str, message: impl Display) -> Self {
        // The name of an unknown field comes from the caller, and may be of any length.
        let field = truncated(field);
        let message = format!("{field}: {}", truncated(message));
        Self::verbatim(Reason::InvalidArgument, message).with_detail("field", field)
    }

    /// Returns the name of the request's field that is at fault, if there is one.
    pub(crate) fn faulty_field(&self) -> Option<&str> {
        self.detail("field")
    }

    pub(crate) fn detail(&self, name: &str) -> Option<&str> {
        let detail = self.details.iter().find(|(other, _)| other == name);
        detail.map(|(_, value)| value.as_str())
    }

    pub(crate) fn not_leader() -> Self {
        Self::new(Reason::NoLeader, "this node does not lead any more")
    }

    /// Returns the error for a denial that may be outdated. It is `NoLeader`, because every client
    /// retries that reason and knows that the call had no effect.
    pub(crate) fn access_changed() -> Self {
        let why = "the permissions changed while this call was checked; send it again";
        Self::verbatim(Reason::NoLeader, why.to_owned())
    }

    pub(crate) fn stopping() -> Self {
        Self::new(Reason::NoLeader, "this node is stopping")
    }

    pub(crate) fn unread_replies() -> Self {
        Self::new(Reason::Overloaded, "too many long answers wait to be read")
    }

    /// Returns the error for a forwarded request that got no reply. The request may or may not have
    /// reached the leader.
    pub(crate) fn no_reply() -> Self {
        Self::new(Reason::NoQuorum, "the leader did not answer")
    }

    /// Converts the status of a failed forwarded request back into the leader's error.
    pub(crate) fn from_leader(status: Status) -> Self {
        let Some(reason) = reason_of(&status) else {
            return Self::no_reply();
        };
        let mut error = Self::verbatim(reason, status.message().to_owned());
        if let Some(info) = status.get_details_error_info() {
            error.details.extend(info.metadata);
            error.details.sort();
        }
        error
    }

    /// Renders the error as a problem document (RFC 9457) with the HTTP status `code`.
    pub(crate) fn problem(self, code: StatusCode) -> Response {
        let mut problem = json!({
            "type": "about:blank",
            "title": code.canonical_reason().unwrap_or("error"),
            "status": code.as_u16(),
            "reason": self.reason.as_str(),
            "detail": self.message,
        });
        if let Some(members) = problem.as_object_mut() {
            for (name, text) in self.details {
                // Write these details as JSON numbers, as every other reply does. They are below 2^53,
                // so JSON represents them exactly.
                let number = text
                    .parse::<u64>()
                    .ok()
                    .filter(|_| matches!(&*name, "epoch" | "attempt" | "forgotten" | "highest"));
                let value = number.map_or_else(|| json!(text), |n| json!(n));
                members.entry(name).or_insert(value);
            }
        }
        let content_type = [(header::CONTENT_TYPE, "application/problem+json")];
        let mut response = (code, content_type, problem.to_string()).into_response();
        if self.reason == Reason::Unauthenticated {
            let headers = response.headers_mut();
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// Limits a message's length, because parsers quote the input that they reject, however long it is.
fn truncated(message: impl Display) -> String {
    let mut message = message.to_string();
    if message.len() > MESSAGE_BYTES_MAX {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        message.push('…');
    }
    message
}

impl From<CommandError> for ApiError {
    fn from(refusal: CommandError) -> Self {
        if let CommandError::WriteOvertaken { highest, forgotten } = refusal {
            let next_step = format!(
                "a write with an id above {forgotten} has never taken effect, so send it with a \
                 higher id if it is still wanted; otherwise read the record first"
            );
            return Self::verbatim(refusal.reason(), format!("{refusal}; {next_step}"))
                .with_detail("forgotten", forgotten)
                .with_detail("highest", highest);
        }
        let error = match refusal {
            CommandError::StepOver | CommandError::StepRetried { .. } => {
                let next_step = "stop, and leave the work to it; each step needs a higher position \
                                 than the steps before it";
                Self::verbatim(refusal.reason(), format!("{refusal}; {next_step}"))
            }
            _ => Self::new(refusal.reason(), refusal),
        };
        if let CommandError::AttemptReplaced { highest }
        | CommandError::StepRetried {
            highest: Some(highest),
        } = refusal
        {
            return error.with_detail("attempt", highest);
        }
        match refusal.epoch() {
            Some(epoch) => error.with_detail("epoch", epoch),
            None => error,
        }
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let reason = match error {
            ProposeError::NotLeader => Reason::NoLeader,
            ProposeError::Overloaded => Reason::Overloaded,
            ProposeError::Unknown => Reason::NoQuorum,
        };
        Self::new(reason, error)
    }
}

impl From<CheckError> for ApiError {
    fn from(error: CheckError) -> Self {
        let reason = match error {
            CheckError::NotLeader => Reason::NoLeader,
            CheckError::NoQuorum => Reason::NoQuorum,
            CheckError::Overloaded => Reason::Overloaded,
        };
        // A read changes nothing, so the usual advice about an unknown outcome does not apply.
        Self::verbatim(reason, format!("{error}; try again"))
    }
}

impl From<Unready> for ApiError {
    fn from(unready: Unready) -> Self {
        match unready {
            Unready::Behind
            | Unready::Unlinked(_)
            | Unready::Learner(_)
            | Unready::AwaitsKey
            | Unready::Removed => Self::verbatim(unready.reason(), unready.to_string()),
            _ => Self::new(unready.reason(), unready),
        }
    }
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        // Whatever the cause, another node can send the backup, and `NoLeader` makes the client try
        // another node.
        Self::new(Reason::NoLeader, error)
    }
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> Self {
        let reason = match error {
            ChangeError::NotLeader => Reason::NoLeader,
            ChangeError::UnderWay => Reason::NotReady,
            ChangeError::Refused(_) => Reason::InvalidArgument,
            ChangeError::Unknown => Reason::NoQuorum,
        };
        Self::new(reason, error)
    }
}

impl From<NoSuccessor> for ApiError {
    fn from(error: NoSuccessor) -> Self {
        Self::field("node", error)
    }
}

impl From<HandOverError> for ApiError {
    fn from(error: HandOverError) -> Self {
        let reason = match error {
            HandOverError::NotLeader => Reason::NoLeader,
            HandOverError::Behind(_) | HandOverError::Busy | HandOverError::NotTaken(..) => {
                Reason::NoQuorum
            }
        };
        Self::new(reason, error)
    }
}

impl From<RenewError> for ApiError {
    fn from(error: RenewError) -> Self {
        match error {
            RenewError::NotLeader => Self::not_leader(),
            RenewError::Expiring => {
                Self::new(Reason::NoQuorum, "the session's expiry is under way")
            }
            RenewError::Stalled => Self::new(
                Reason::SessionStalled,
                "the progress mark has not moved within the session's stall limit",
            ),
        }
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        refusal(error.reason, &error.message, &error.details)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let code = StatusCode::from_u16(http_status(self.reason));
        self.problem(code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR))
    }
}

/// A handler's result.
pub type Result<T> = std::result::Result<T, ApiError>;

/// Logs and reports a bug: the state machine returned an outcome of another kind of command.
pub(crate) fn unexpected(outcome: &Outcome) -> ApiError {
    tracing::error!(?outcome, "the outcome does not match the command");
    ApiError::new(Reason::Internal, "the outcome does not match the command")
}
