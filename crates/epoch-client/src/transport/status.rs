//! Reads the leader's address from a node's gRPC answer, and converts a failure to text or to an
//! [`Error`]. This file also builds the status for a time-out.

use std::time::Duration;

use epoch_core::Reason;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::retry::{TryOutcome, classify, sources};
use crate::error::{Error, Overtaken, RefusalDetail};

/// The metadata key under which every answer names the leader.
pub(crate) const LEADER_KEY: &str = "epochd-leader";

/// Runs a single try with a time limit.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let result = timeout(limit, call).await;
    result.unwrap_or_else(|_elapsed| Err(timed_out()))
}

pub(super) fn timed_out() -> Status {
    Status::deadline_exceeded("the node did not answer in time")
}

/// The error for a status that ends a call.
pub(crate) fn to_error(status: &Status) -> Error {
    let text = describe(status);
    match (epoch_proto::reason_of(status), status.code()) {
        (Some(reason @ Reason::AttemptReplaced), _) => {
            let by = epoch_proto::detail_of(status, "attempt").and_then(|by| by.parse().ok());
            Error::refused(reason, status.message()).with_replaced_by(by)
        }
        (Some(reason @ Reason::RequestIdTooOld), _) => {
            let number = |name| epoch_proto::detail_of(status, name)?.parse().ok();
            let ids = number("highest").zip(number("forgotten"));
            let overtaken = ids.map(|(highest, forgotten)| Overtaken { highest, forgotten });
            let detail = overtaken.map(RefusalDetail::Overtaken);
            Error::refused(reason, status.message()).with_detail(detail)
        }
        (Some(reason @ (Reason::ScopeHeld | Reason::WaitExpired)), _) => {
            let holder =
                epoch_proto::detail_of(status, "holder").and_then(|name| name.parse().ok());
            Error::refused(reason, status.message()).with_detail(holder.map(RefusalDetail::Holder))
        }
        (Some(reason @ Reason::InvalidArgument), _) => {
            let field = epoch_proto::detail_of(status, "field");
            Error::refused(reason, status.message()).with_detail(field.map(RefusalDetail::Field))
        }
        (Some(reason), _) => Error::refused(reason, status.message()),
        // `OutOfRange` is tonic's code for a message above the server's size limit.
        (None, Code::OutOfRange) => Error::refused(Reason::TooLarge, text),
        (None, code) if epoch_proto::is_refusal(status) => Error::protocol(code, text),
        // The endpoint may be a node's peer port, for example, or another gRPC server.
        (None, code) if classify(status) == TryOutcome::Refused => {
            Error::protocol(code, format!("not a client listener? {text}"))
        }
        (None, _) => Error::unavailable(None, text),
    }
}

/// Describes a status together with its chain of causes, because the transport's own messages say
/// almost nothing.
pub(crate) fn describe(status: &Status) -> String {
    // Report the HTTP status instead of tonic's message, which reads a proxy's error page as gRPC
    // and blames its first byte.
    if let Some((_, http_status)) = status.message().split_once("response with status: ")
        && !epoch_proto::is_refusal(status)
        && !http_status.starts_with("200")
    {
        return format!("a proxy or web server answered {http_status}");
    }
    let mut text = match status.message() {
        "" => status.code().description().to_owned(),
        message => message.to_owned(),
    };
    for cause in sources(status).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn a_status_without_a_message_is_described_by_its_code() {
        let error = to_error(&Status::unimplemented(""));
        assert_eq!(error.kind(), ErrorKind::Protocol(Code::Unimplemented));
        let code = Code::Unimplemented.description();
        assert!(error.to_string().ends_with(code), "{error}");
    }

    #[test]
    fn a_proxys_error_is_not_a_protocol_error() {
        let error = to_error(&Status::resource_exhausted("too many requests"));
        assert_eq!(error.kind(), ErrorKind::Unavailable(None));
    }
}
