//! Decides the result of a command that ran as one attempt of a task.
//!
//! Invariant: `run` succeeds only if no higher attempt had begun when its command ended. Otherwise a
//! job system would count a replaced attempt's success as the whole job's. The loss signal is not
//! enough: a command whose write is refused can exit before the signal arrives.

use std::process::ExitCode;
use std::time::Duration;

use epoch_client::Session;
use epoch_core::Reason;
use epochctl_supervisor::signals::CaughtSignals;

use super::errors::run_failed;
use crate::exit::{CliError, CliResult, RUN_LOST};

/// If the command has failed, how long to wait for the cluster to say whether the attempt was replaced.
/// After a success, `run` waits until the call's deadline.
const EXPLAIN_WITHIN: Duration = Duration::from_secs(3);

/// Returns `result`, or an error if a higher attempt has replaced the session's attempt.
pub(super) async fn unless_replaced(
    result: CliResult<ExitCode>,
    session: &Session,
    signals: &mut CaughtSignals,
) -> CliResult<ExitCode> {
    let Some(attempt) = session.attempt() else {
        return result;
    };
    let is_success = result.as_ref().is_ok_and(|code| *code == ExitCode::SUCCESS);
    let limit = if is_success {
        Duration::MAX
    } else {
        EXPLAIN_WITHIN
    };
    let why_unknown = match signals
        .clean_up(limit, Box::pin(session.replaced_by()))
        .await
    {
        Some(Ok(None)) => return result,
        Some(Ok(Some(by))) => {
            let message = format!("{attempt} was replaced by attempt {by} while the command ran");
            return Err(CliError::refused(Reason::AttemptReplaced, message)
                .with_next_step("leave the job to that attempt")
                .with_code(RUN_LOST));
        }
        _ if !is_success => return result,
        Some(Err(error)) => error.to_string(),
        None => "a signal interrupted the call".to_owned(),
    };
    Err(run_failed(CliError::unavailable(
        format!("the command succeeded, but {attempt} may have been replaced: {why_unknown}"),
        "let the job be retried; writes with EPOCH_TASK_INTENT are not repeated",
    )))
}
