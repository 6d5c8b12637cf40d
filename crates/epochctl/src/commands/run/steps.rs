//! `run --detach` and `run --resume`: the first and the later steps of a grant that spans steps.
//!
//! Invariant: a resumed step never releases the scope, however it ends. Other steps may be running,
//! and the pipeline may retry this one.

use std::path::Path;

use epoch_client::{Client, Grant, Step, v1};
use epoch_core::{GrantHandle, Reason, TaskAttempt};
use tokio::time::timeout;

use super::args::RunArgs;
use super::command::{interrupted, run_command};
use super::errors::{not_acquired, not_detached, run_failed};
use super::remarks;
use super::session::RELEASE_TIMEOUT;
use crate::exit::{CliError, CliResult};
use crate::handle_file::{self, HandleFile, PipelineState};
use crate::output::remark;
use crate::supervisor::Caller;

/// Fails if `file` belongs to a pipeline that is still under way, unless `attempt` replaces that.
/// With one file, each pipeline would resume and release the other's grant.
pub(super) async fn check_unused(
    file: &HandleFile,
    client: &Client,
    attempt: Option<TaskAttempt>,
) -> CliResult {
    let (session, is_detached) = match file.known() {
        None => return Ok(()),
        Some(PipelineState::FirstStep(session)) => (session, false),
        Some(PipelineState::Detached(handle)) => (handle.session_id(), true),
    };
    let request = v1::GetSessionRequest {
        session_id: session.to_string(),
        ..v1::GetSessionRequest::default()
    };
    let path = file.path().display();
    let other = match client.get_session(request).await {
        Ok(other) if !is_detached || !other.grants.is_empty() => other,
        Err(error) if error.reason() != Some(Reason::SessionExpired) => {
            return Err(not_acquired(error));
        }
        Ok(_) | Err(_) => {
            remark(format!(
                "{path} is from an earlier run, which holds no scope or is another principal's; a \
                 late step of that run would find this run's grant, so give each run a file of its \
                 own"
            ));
            return Ok(());
        }
    };
    let replaces = |own: TaskAttempt| {
        other.task.as_deref() == Some(own.task.as_str()) && other.attempt < Some(own.number.get())
    };
    if attempt.is_some_and(replaces) {
        return Ok(());
    }
    Err(run_failed(CliError::local(
        format!(
            "{path} belongs to another pipeline, which {} began",
            other.holder
        ),
        "give each run a file of its own; if that pipeline is over, run `epochctl release --handle` \
         for the file first",
    )))
}

/// Returns the handle that a later step resumes.
pub(super) fn handle_in(path: &Path) -> CliResult<GrantHandle> {
    match handle_file::read(path)? {
        PipelineState::Detached(handle) => Ok(handle),
        PipelineState::FirstStep(_) => Err(CliError::usage(
            format!("the first step of {} has not succeeded", path.display()),
            "wait for it; if it has failed, run `epochctl release --handle` for the file, and start \
             the pipeline again",
        )),
    }
}

/// Leaves the scope held, and writes the grant's handle to `file`. After an error, the caller must
/// release the scope.
pub(super) async fn detach(grant: &Grant, file: &HandleFile) -> CliResult {
    let handle = grant.clone().detach().await.map_err(not_detached)?;
    let written = file.write(PipelineState::Detached(handle));
    written.map_err(|mut error| {
        error
            .message
            .insert_str(0, "the command succeeded, but `run` ");
        run_failed(error)
    })
}

/// Runs the command as one step of the grant that `handle` names.
pub(super) async fn resume(
    args: &RunArgs,
    client: &Client,
    handle: &GrantHandle,
    step: Step,
    caller: &mut Caller,
) -> CliResult<u8> {
    let resumed = tokio::select! {
        biased;
        signal = caller.interruption() => Err(signal),
        grant = client.resume_step(handle, step) => Ok(grant),
    };
    let result = match resumed {
        Ok(Ok(grant)) => {
            remarks::remark_on_grace(args.grace, grant.session().ttl());
            Box::pin(run_command(args, client, &grant, caller)).await
        }
        Ok(Err(error)) => Err(run_failed(error)),
        Err(signal) => return Err(interrupted(signal, caller, end(client)).await),
    };
    end(client).await;
    result
}

/// Waits for the last keepalive of the dropped grant. If that fails, the next step has less time.
async fn end(client: &Client) {
    drop(timeout(RELEASE_TIMEOUT, client.finish_closes()).await);
}
