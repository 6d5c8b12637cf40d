//! Which failures are worth another try. The `match` expressions here are exhaustive, so whoever
//! adds a reason must classify it.

use std::error::Error;
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};
use epoch_core::Reason;
use tonic::{Code, ConnectError, Status};

/// The first pause between tries. With jitter, up to twice this.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest pause before jitter, which at most doubles it. It bounds how late a client notices
/// the end of an election.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The pause before a wait or a [`Follow`](crate::Follow) begins again. Some failures come at once,
/// and would otherwise make a busy loop.
pub(crate) const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// What a failed try says about the request, and about whether to retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TryOutcome {
    /// The request was refused, and a retry would be too.
    Refused,
    /// The request had no effect. Another node, or the same one later, may accept it.
    NotDone,
    /// The request may have taken effect, or still may. A retry finds out.
    Unknown,
    /// The request may have taken effect, and a retry is not known to help.
    Failed,
}

pub(crate) fn classify(status: &Status) -> TryOutcome {
    match epoch_proto::reason_of(status) {
        Some(reason) => of_reason(reason),
        None if epoch_proto::is_refusal(status) => of_newer_reason(status.code()),
        // There was no connection to send on.
        None if sources(status).any(|error| error.is::<ConnectError>()) => TryOutcome::NotDone,
        None => of_code(status.code()),
    }
}

fn of_reason(reason: Reason) -> TryOutcome {
    match reason {
        // `WatchLimit` is per node: another one may have room.
        Reason::NoLeader | Reason::Overloaded | Reason::RateLimited | Reason::WatchLimit => {
            TryOutcome::NotDone
        }
        // Another endpoint may lead to the right cluster.
        Reason::WrongCluster => TryOutcome::NotDone,
        // The outcome is unknown: the grant may exist and lack only its certificate.
        Reason::NoQuorum | Reason::ClockUntrusted => TryOutcome::Unknown,
        Reason::Internal => TryOutcome::Failed,
        Reason::EpochSuperseded
        | Reason::ScopeHeld
        | Reason::AlreadyHeld
        | Reason::AlreadyWaiting
        | Reason::LockDelayed
        | Reason::WaitExpired
        | Reason::WaitCancelled
        | Reason::RequestIdReused
        | Reason::RequestIdTooOld
        | Reason::SessionExpired
        | Reason::SessionStalled
        | Reason::AttemptReplaced
        | Reason::TargetExpired
        | Reason::CertificateInvalid
        | Reason::Unauthenticated
        | Reason::PermissionDenied
        | Reason::SessionLimit
        | Reason::GrantLimit
        | Reason::KeyLimit
        | Reason::QueueFull
        | Reason::WaitLimit
        | Reason::RecordLimit
        | Reason::PermissionLimit
        | Reason::WatchCompacted
        | Reason::NotReady
        | Reason::TooLarge
        | Reason::ClockPoisoned
        | Reason::InvalidArgument
        | Reason::RevisionMismatch
        | Reason::IntentReused
        | Reason::IntentRequired
        | Reason::CallInFlight
        | Reason::CallInDoubt
        | Reason::NotForwarded
        | Reason::EpochForked
        | Reason::IncarnationVoid
        | Reason::EpochExhausted
        | Reason::Unimplemented
        | Reason::NotFound => TryOutcome::Refused,
    }
}

/// Classifies a refusal whose reason only newer nodes know. Transient reasons have the code
/// `Unavailable`.
fn of_newer_reason(code: Code) -> TryOutcome {
    match code {
        Code::Unavailable => TryOutcome::Unknown,
        _ => TryOutcome::Refused,
    }
}

/// Classifies a status without a reason, which comes from the transport, or from a proxy or load
/// balancer.
fn of_code(code: Code) -> TryOutcome {
    match code {
        // A connection that breaks shows as any of these: tonic maps HTTP/2's REFUSED_STREAM to
        // Unavailable, CANCEL to Cancelled, ENHANCE_YOUR_CALM to ResourceExhausted, and most others
        // to Internal or Unknown. Proxies answer with ResourceExhausted or Aborted beyond a limit of
        // their own.
        Code::Unavailable
        | Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Unknown
        | Code::Internal
        | Code::ResourceExhausted
        | Code::Aborted => TryOutcome::Unknown,
        Code::Ok
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::DataLoss
        | Code::Unauthenticated => TryOutcome::Refused,
    }
}

/// The chain of errors below a status.
pub(super) fn sources(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |error| (*error).source())
}

/// The pauses between the tries of a call. The caller's deadline ends them. They grow slowly,
/// because an election takes under a second and the call should go on soon after it.
pub(crate) fn call_pauses() -> ExponentialBackoff {
    endless().with_factor(1.05).build()
}

/// The pauses between the tries to open a stream.
pub(crate) fn backoff() -> ExponentialBackoff {
    endless().build()
}

/// A backoff that never ends. It has jitter, so that clients spread out.
fn endless() -> ExponentialBuilder {
    ExponentialBuilder::default()
        .with_min_delay(PAUSE_MIN)
        .with_max_delay(PAUSE_MAX)
        .with_jitter()
        .without_max_times()
}

#[cfg(test)]
mod tests {
    use tonic_types::{ErrorDetails, StatusExt as _};

    use super::*;

    #[test]
    fn every_reason_that_asks_for_the_same_ids_is_retried() {
        for &reason in Reason::ALL {
            let again = matches!(of_reason(reason), TryOutcome::NotDone | TryOutcome::Unknown);
            if reason.next_step().contains("same ids") {
                assert!(again, "{reason}");
            }
            if reason.next_step().contains("do not retry") {
                assert!(!again, "{reason}");
            }
        }
    }

    #[test]
    fn a_proxys_limit_is_retried_and_a_newer_nodes_limit_is_final() {
        let of_proxy = Status::resource_exhausted("too many requests");
        assert_eq!(classify(&of_proxy), TryOutcome::Unknown);
        let info = ErrorDetails::with_error_info("NEW_LIMIT", epoch_proto::ERROR_DOMAIN, []);
        let of_node = |code| Status::with_error_details(code, "", info.clone());
        assert_eq!(
            classify(&of_node(Code::ResourceExhausted)),
            TryOutcome::Refused
        );
        assert_eq!(classify(&of_node(Code::Unavailable)), TryOutcome::Unknown);
    }

    #[test]
    fn pauses_are_endless_and_bounded() {
        for pauses in [backoff(), call_pauses()] {
            let bounded = pauses.take(100).filter(|pause| *pause <= PAUSE_MAX * 2);
            assert_eq!(bounded.count(), 100);
        }
    }
}
