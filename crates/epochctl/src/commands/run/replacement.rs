//! Decides the result of a command that ran as one attempt of a task or of a step.
//!
//! Invariant: `run` succeeds only if no later attempt or step had begun when its command ended.
//! Otherwise a job system would count a replaced attempt's success as the whole job's. The loss
//! signal is not enough: a command whose write is refused can exit before the signal arrives.

use std::time::Duration;

use epoch_client::{Error, Grant};
use epoch_core::Reason;

use super::errors::run_failed;
use crate::exit::{CliError, CliResult, RUN_LOST};
use crate::supervisor::Caller;

/// If the command has failed, how long to wait for the cluster to say whether the attempt was replaced.
/// After a success, `run` waits until the call's deadline.
const EXPLAIN_WITHIN: Duration = Duration::from_secs(3);

/// Returns `result`, or an error if the grant's attempt has been replaced.
pub(super) async fn unless_replaced(
    result: CliResult<u8>,
    grant: &Grant,
    caller: &mut Caller,
) -> CliResult<u8> {
    if grant.task().is_none() {
        return result;
    }
    let is_success = matches!(result, Ok(0));
    let limit = if is_success {
        Duration::MAX
    } else {
        EXPLAIN_WITHIN
    };
    let why_unknown = match caller.clean_up(limit, Box::pin(replacement(grant))).await {
        Some(Ok(None)) => return result,
        Some(Ok(Some(what))) => {
            let message = format!("{what} while the command ran");
            return Err(CliError::refused(Reason::AttemptReplaced, message)
                .with_next_step("leave the job to that attempt")
                .with_code(RUN_LOST));
        }
        _ if !is_success => return result,
        Some(Err(error)) => error.to_string(),
        None => "a signal interrupted the call".to_owned(),
    };
    Err(run_failed(CliError::unavailable(
        format!("the command succeeded, but its attempt may have been replaced: {why_unknown}"),
        "let the job be retried; writes with EPOCH_TASK_INTENT are not repeated",
    )))
}

/// Asks the cluster whether the grant's attempt has been replaced, and if so describes that.
async fn replacement(grant: &Grant) -> Result<Option<String>, Error> {
    let Some(step) = grant.step() else {
        let session = grant.session();
        let replaced = session.attempt().zip(session.replaced_by().await?);
        return Ok(replaced.map(|(attempt, by)| format!("{attempt} was replaced by attempt {by}")));
    };
    match grant.certify().await {
        Ok(_certificate) => Ok(None),
        Err(error) if error.reason() == Some(Reason::AttemptReplaced) => Ok(Some(format!(
            "step {step} was replaced by a later step or attempt"
        ))),
        Err(error) => Err(error),
    }
}
