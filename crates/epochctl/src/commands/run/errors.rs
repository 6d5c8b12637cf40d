//! The errors of `run`. Their exit codes begin at 124, so that they differ from the command's own.

use std::io;

use epoch_client::{Error, ErrorKind, Grant, GrantLoss};
use epoch_core::Reason;

use crate::exit::{CliError, RUN_CANNOT_EXECUTE, RUN_FAILED, RUN_LOST, RUN_NOT_FOUND};
use crate::supervisor::StartError;

/// The advice after a loss. A reason's usual advice is to open a session, which `run` does itself.
const AFTER_LOSS: &str = "the command was stopped; if its work is still needed, run it again";

pub(super) fn run_failed(error: impl Into<CliError>) -> CliError {
    error.into().with_code(RUN_FAILED)
}

pub(super) fn not_acquired(error: Error) -> CliError {
    let is_unanswered = error.outcome_unknown() && !matches!(error.kind(), ErrorKind::Refused(_));
    let next_step = match error.reason() {
        Some(Reason::WrongCluster) => return run_failed(error),
        // The usual advice, to retry with the same ids, does not apply: `run` has no such ids, and an
        // unanswered acquire is undone when its session ends.
        Some(reason) if is_unanswered || reason == Reason::SessionExpired => {
            "check that a majority of the nodes runs, then run it again"
        }
        Some(Reason::RequestIdReused) => {
            "give the --holder, --ttl, --stall-limit, --task and --attempt that the session of this \
             --open-id was opened with, or wait until it has expired"
        }
        Some(Reason::PermissionDenied) => {
            "`epochctl whoami` shows which scopes you may acquire; a --holder must begin with your \
             principal, or be left out"
        }
        Some(_) | None => return run_failed(error),
    };
    run_failed(error).with_next_step(next_step)
}

/// Returns the error for a grant that was lost between the command's end and the detach.
pub(super) fn not_detached(error: Error) -> CliError {
    CliError::from(error)
        .with_code(RUN_LOST)
        .with_next_step("the command has ended, but no later step can follow it; run it again")
}

pub(super) fn not_started(error: StartError) -> CliError {
    let (code, next_step) = match error {
        StartError::Watchdog(_) => (RUN_FAILED, "then try again"),
        StartError::NotStarted { ref error, .. } => match error.kind() == io::ErrorKind::NotFound {
            true => (RUN_NOT_FOUND, "check its name and PATH"),
            false => (RUN_CANNOT_EXECUTE, "check that it is executable"),
        },
        StartError::Interrupted(signal) => {
            let code = u8::try_from(128 + signal).unwrap_or(RUN_FAILED);
            (code, "run it again")
        }
        StartError::Expired => (RUN_FAILED, "run it again"),
    };
    CliError::local(error, next_step).with_code(code)
}

pub(super) fn not_supervised(error: io::Error) -> CliError {
    not_started(StartError::Watchdog(error))
}

pub(super) fn run_died() -> CliError {
    run_failed(CliError::local("`epochctl run` was killed", AFTER_LOSS))
}

pub(super) fn watchdog_died() -> CliError {
    let message = "epoch-watchdog has died, so the command was killed or not started, and its \
                   session is left to expire";
    let next_step = "check what killed that process, and the limits on memory and processes";
    run_failed(CliError::local(message, next_step))
}

pub(super) fn lost(grant: &Grant, loss: GrantLoss, has_open_id: bool) -> CliError {
    let reason = match loss {
        GrantLoss::Session(_) => Reason::SessionExpired,
        GrantLoss::Superseded | GrantLoss::Transferred | GrantLoss::Released => {
            Reason::EpochSuperseded
        }
    };
    let scope = grant.scope();
    let message = format!("{scope} was lost while the command ran: {loss}");
    let error = CliError::refused(reason, message).with_code(RUN_LOST);
    if !has_open_id || loss != GrantLoss::Superseded {
        return error.with_next_step(AFTER_LOSS);
    }
    error.with_next_step(
        "if no operator revoked it, another `run` with the same open id has taken it: give each \
         worker its own",
    )
}

/// Returns the error for a command that `run` stopped because the lease was about to end.
pub(super) fn ran_out(grant: &Grant) -> CliError {
    let why = match grant.session().is_stalled() {
        true => "it did not touch its progress file within the stall limit",
        false => "no keepalive was acknowledged for most of its TTL",
    };
    let scope = grant.scope();
    let message = format!("{scope} was given up while the command ran: {why}");
    CliError::refused(Reason::SessionExpired, message)
        .with_code(RUN_LOST)
        .with_next_step(AFTER_LOSS)
}
