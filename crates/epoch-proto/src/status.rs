//! Maps reasons to gRPC and HTTP status codes.

use std::collections::HashMap;

use epoch_core::Reason;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// The domain of every `google.rpc.ErrorInfo` that epochd sends.
pub const ERROR_DOMAIN: &str = "epochd";

/// The gRPC code of a reason.
#[must_use]
pub fn grpc_code(reason: Reason) -> Code {
    codes(reason).0
}

/// The HTTP status of a reason.
#[must_use]
pub fn http_status(reason: Reason) -> u16 {
    codes(reason).1
}

fn codes(reason: Reason) -> (Code, u16) {
    match reason {
        Reason::EpochSuperseded
        | Reason::IncarnationVoid
        | Reason::SessionStalled
        | Reason::AttemptReplaced
        | Reason::NotReady => (Code::FailedPrecondition, 412),
        Reason::ScopeHeld | Reason::LockDelayed | Reason::WaitCancelled => (Code::Aborted, 409),
        Reason::RevisionMismatch => (Code::Aborted, 412),
        Reason::AlreadyHeld | Reason::AlreadyWaiting => (Code::AlreadyExists, 409),
        Reason::WaitExpired => (Code::DeadlineExceeded, 504),
        Reason::RequestIdReused | Reason::RequestIdTooOld | Reason::IntentReused => {
            (Code::InvalidArgument, 422)
        }
        Reason::InvalidArgument | Reason::IntentRequired => (Code::InvalidArgument, 400),
        Reason::SessionExpired | Reason::TargetExpired | Reason::NotFound => (Code::NotFound, 404),
        Reason::CertificateInvalid | Reason::Unauthenticated => (Code::Unauthenticated, 401),
        Reason::PermissionDenied => (Code::PermissionDenied, 403),
        Reason::SessionLimit
        | Reason::GrantLimit
        | Reason::KeyLimit
        | Reason::QueueFull
        | Reason::WaitLimit
        | Reason::RecordLimit
        | Reason::PermissionLimit
        | Reason::WatchLimit
        | Reason::Overloaded
        | Reason::RateLimited => (Code::ResourceExhausted, 429),
        Reason::TooLarge => (Code::ResourceExhausted, 413),
        Reason::NoLeader | Reason::NoQuorum | Reason::ClockUntrusted | Reason::ClockPoisoned => {
            (Code::Unavailable, 503)
        }
        Reason::CallInFlight => (Code::Aborted, 409),
        Reason::CallInDoubt => (Code::FailedPrecondition, 409),
        Reason::NotForwarded => (Code::Unavailable, 503),
        Reason::WrongCluster => (Code::FailedPrecondition, 421),
        Reason::EpochForked => (Code::DataLoss, 409),
        Reason::EpochExhausted => (Code::OutOfRange, 409),
        Reason::WatchCompacted => (Code::OutOfRange, 410),
        Reason::Unimplemented => (Code::Unimplemented, 501),
        Reason::Internal => (Code::Internal, 500),
    }
}

/// Builds the gRPC status for a refusal, with a `google.rpc.ErrorInfo` attached.
///
/// `details` are ordered pairs such as `("epoch", "42")`.
#[must_use]
pub fn refusal(reason: Reason, message: &str, details: &[(String, String)]) -> Status {
    let info: HashMap<_, _> = details.iter().cloned().collect();
    let details = ErrorDetails::with_error_info(reason.as_str(), ERROR_DOMAIN, info);
    Status::with_error_details(grpc_code(reason), message, details)
}

/// Extracts the reason from a status. Returns `None` if the status is not from epochd, for example
/// after a broken connection.
#[must_use]
pub fn reason_of(status: &Status) -> Option<Reason> {
    let info = status.get_details_error_info()?;
    Reason::parse(&info.reason).filter(|_| info.domain == ERROR_DOMAIN)
}

/// Returns one of the details that a node has given with its refusal, such as `attempt`.
#[must_use]
pub fn detail_of(status: &Status, name: &str) -> Option<String> {
    let mut info = status.get_details_error_info()?;
    info.metadata
        .remove(name)
        .filter(|_| info.domain == ERROR_DOMAIN)
}

/// Whether an epochd node refused the call, even for a reason that this version does not know. Any
/// other status comes from the transport, a proxy or another server.
#[must_use]
pub fn is_refusal(status: &Status) -> bool {
    let info = status.get_details_error_info();
    info.is_some_and(|info| info.domain == ERROR_DOMAIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_survives_the_wire() {
        for &reason in Reason::ALL {
            let status = refusal(reason, "text", &[("epoch".into(), "42".into())]);
            assert_eq!(reason_of(&status), Some(reason));
            assert!(is_refusal(&status));
            assert!((400..=599).contains(&http_status(reason)), "{reason}");
            assert_ne!(status.code(), Code::Ok);
        }
    }
}
