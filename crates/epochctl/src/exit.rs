//! Errors and their exit codes.

mod git;

use std::fmt::Display;

use epoch_client::{Error, ErrorKind};
use epoch_core::{Reason, Refusal};
use epoch_guard::document::Denied;

use crate::supervisor::signals::CatchError;

/// Something failed.
const ERROR: u8 = 1;
/// The command line itself is wrong.
pub(crate) const USAGE: u8 = 2;
/// The scope is held, or waiting for it ended.
const HELD: u8 = 3;
/// The grant or its session has ended, so the caller must stop its work.
pub(crate) const SUPERSEDED: u8 = 4;
/// The drill `resource` found no mistake, but could not test everything.
pub(crate) const PARTIAL: u8 = 5;
/// No node could serve the call.
pub(crate) const UNAVAILABLE: u8 = 6;
/// `run`: the grant was lost while the command ran.
pub(crate) const RUN_LOST: u8 = 124;
/// `run`: the scope was not acquired, or `run` itself failed.
pub(crate) const RUN_FAILED: u8 = 125;
/// `run`: the command cannot be executed.
pub(crate) const RUN_CANNOT_EXECUTE: u8 = 126;
/// `run`: there is no such command.
pub(crate) const RUN_NOT_FOUND: u8 = 127;

pub(crate) type CliResult<T = ()> = Result<T, CliError>;

/// What went wrong, what to do next, and the exit code.
#[derive(Debug, Clone)]
pub(crate) struct CliError {
    pub(crate) code: u8,
    /// The stable name of the failure: a [`Reason`], or else UNAVAILABLE or ERROR.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
    pub(crate) next_step: String,
}

impl CliError {
    fn new(code: u8, reason: &'static str, message: impl Display, next_step: impl Display) -> Self {
        Self {
            code,
            reason,
            message: message.to_string(),
            next_step: next_step.to_string(),
        }
    }

    /// A failure on this machine.
    pub(crate) fn local(message: impl Display, next_step: impl Display) -> Self {
        Self::new(ERROR, "ERROR", message, next_step)
    }

    /// Builds the error for wrong input that was detected without asking a node.
    pub(crate) fn usage(message: impl Display, next_step: impl Display) -> Self {
        Self::new(USAGE, Reason::InvalidArgument.as_str(), message, next_step)
    }

    pub(crate) fn unavailable(message: impl Display, next_step: impl Display) -> Self {
        Self::new(UNAVAILABLE, "UNAVAILABLE", message, next_step)
    }

    /// Builds a refusal with a public reason. Its advice is that reason's standard next step.
    pub(crate) fn refused(reason: Reason, message: impl Display) -> Self {
        Self::new(
            code_of(reason),
            reason.as_str(),
            message,
            reason.next_step(),
        )
    }

    /// Builds the error for a signed text that does not verify.
    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::refused(Reason::CertificateInvalid, message).with_next_step("do not accept it")
    }

    /// The message and the next step. If the message already contains the next step, as a node's
    /// messages do, the step is not appended again.
    pub(crate) fn text(&self) -> String {
        match self.message.contains(&self.next_step) {
            true => self.message.clone(),
            false => format!("{}; {}", self.message, self.next_step),
        }
    }

    pub(crate) fn with_code(self, code: u8) -> Self {
        Self { code, ..self }
    }

    /// Replaces the next step, and removes the old one from the message if a node appended it there. If
    /// `next_step` is empty, the message stays unchanged: use that for a message that already ends with
    /// better advice.
    pub(crate) fn with_next_step(mut self, next_step: impl Display) -> Self {
        let next_step = next_step.to_string();
        if !next_step.is_empty() {
            let of_reason = Reason::parse(self.reason).map(Reason::next_step);
            let replaced = of_reason.into_iter().chain([&*self.next_step]);
            for old in replaced.filter(|old| !old.is_empty()) {
                self.message = self.message.replace(&format!("; {old}"), "");
            }
        }
        Self { next_step, ..self }
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        let (code, fallback) = match error.kind() {
            ErrorKind::Refused(reason) => (code_of(reason), "ERROR"),
            ErrorKind::Unavailable(_) => (UNAVAILABLE, "UNAVAILABLE"),
            ErrorKind::SessionLost(_) | ErrorKind::Protocol(_) => (ERROR, "ERROR"),
            ErrorKind::Usage => (USAGE, "INVALID_ARGUMENT"),
        };
        let reason = error.reason().map_or(fallback, Reason::as_str);
        Self::new(code, reason, &error, error.next_step())
    }
}

impl From<Denied> for CliError {
    fn from(denied: Denied) -> Self {
        // The guard's message already says what to do next, so add no advice.
        Self::refused(denied.reason(), denied).with_next_step("")
    }
}

impl From<Refusal> for CliError {
    fn from(refusal: Refusal) -> Self {
        Denied::from(refusal).into()
    }
}

impl From<CatchError> for CliError {
    fn from(error: CatchError) -> Self {
        Self::local(error, "try again")
    }
}

/// The exit code of a reason. The match is exhaustive, so that a new reason forces a decision here.
fn code_of(reason: Reason) -> u8 {
    match reason {
        Reason::ScopeHeld
        | Reason::AlreadyHeld
        | Reason::AlreadyWaiting
        | Reason::LockDelayed
        | Reason::WaitExpired
        | Reason::WaitCancelled => HELD,
        Reason::EpochSuperseded
        | Reason::SessionExpired
        | Reason::IncarnationVoid
        | Reason::AttemptReplaced => SUPERSEDED,
        Reason::NoLeader
        | Reason::NoQuorum
        | Reason::ClockUntrusted
        | Reason::ClockPoisoned
        | Reason::NotReady
        | Reason::Overloaded
        | Reason::RateLimited
        | Reason::WatchLimit => UNAVAILABLE,
        Reason::RequestIdReused
        | Reason::RequestIdTooOld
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
        | Reason::SessionStalled
        | Reason::TargetExpired
        | Reason::TooLarge
        | Reason::InvalidArgument
        | Reason::RevisionMismatch
        | Reason::IntentReused
        | Reason::IntentRequired
        | Reason::CallInFlight
        | Reason::CallInDoubt
        | Reason::NotForwarded
        | Reason::EpochForked
        | Reason::EpochExhausted
        | Reason::Unimplemented
        | Reason::NotFound
        | Reason::WrongCluster
        | Reason::Internal => ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_have_their_exit_codes() {
        for (reason, code) in [
            (Reason::ScopeHeld, 3),
            (Reason::AlreadyHeld, 3),
            (Reason::WaitExpired, 3),
            (Reason::EpochSuperseded, 4),
            (Reason::NoLeader, 6),
            (Reason::NoQuorum, 6),
            (Reason::SessionExpired, 4),
            (Reason::CertificateInvalid, 1),
            (Reason::InvalidArgument, 1),
        ] {
            assert_eq!(CliError::refused(reason, "").code, code, "{reason}");
        }
        // The codes from 124 on belong to `run`.
        for &reason in Reason::ALL {
            assert!((ERROR..RUN_LOST).contains(&code_of(reason)), "{reason}");
        }
    }

    #[test]
    fn a_new_next_step_replaces_the_one_in_a_nodes_message() {
        let error = CliError::refused(Reason::ScopeHeld, "held; try again later");
        assert_eq!(error.clone().with_next_step("wait").text(), "held; wait");
        assert_eq!(error.with_next_step("").text(), "held; try again later");
    }
}
