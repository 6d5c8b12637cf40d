//! `run --detach` and `run --resume`: the first and the later steps of a grant that spans steps.
//!
//! Invariant: a resumed step never releases the scope, however it ends. Other steps may be running,
//! and the pipeline may retry this one.

use std::convert::Infallible;
use std::path::Path;
use std::process::ExitCode;

use epoch_client::{Client, Grant, OpenOptions, Session, v1};
use epoch_core::{GrantHandle, Reason, TaskAttempt};
use epochctl_supervisor::signals::CaughtSignals;
use tokio::time::timeout;

use super::args::RunArgs;
use super::command::{interrupted, run_command};
use super::errors::{not_acquired, not_detached, run_failed};
use super::remarks;
use super::session::RELEASE_TIMEOUT;
use crate::exit::{CliError, CliResult};
use crate::handle_file;

/// Leaves the scope held, and writes the grant's handle to `file`. After an error, the caller must
/// release the scope.
pub(super) async fn detach(grant: &Grant, file: &Path) -> CliResult {
    let handle = grant.clone().detach().await.map_err(not_detached)?;
    handle_file::write(file, &handle).map_err(|mut error| {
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
    signals: &mut CaughtSignals,
) -> CliResult<ExitCode> {
    let beginning = Box::pin(Step::begin(client, handle, args.attempt.given()));
    let begun = tokio::select! {
        biased;
        signal = signals.next_number() => Err(signal),
        step = beginning => Ok(step),
    };
    let result = match begun {
        Ok(Ok(step)) => step.run(args, client, signals).await,
        Ok(Err(error)) => Err(error),
        Err(signal) => return Err(interrupted(signal, signals, end(client)).await),
    };
    end(client).await;
    result
}

/// Waits for what the dropped step has left to do: the grant's last keepalive, and the close of the
/// attempt's session. A failure is no error, because both sessions expire by themselves.
async fn end(client: &Client) {
    drop(timeout(RELEASE_TIMEOUT, client.finish_closes()).await);
}

#[derive(Debug)]
struct Step {
    grant: Grant,
    /// With `--task`, an empty session for the step's attempt. A higher attempt ends that session,
    /// and leaves the grant's session alone.
    attempt: Option<Session>,
}

impl Step {
    async fn begin(
        client: &Client,
        handle: &GrantHandle,
        attempt: Option<TaskAttempt>,
    ) -> CliResult<Self> {
        let grant = client.resume_grant(handle).await.map_err(run_failed)?;
        let attempt = match attempt {
            Some(attempt) => Some(open_attempt(client, &grant, attempt).await?),
            None => None,
        };
        Ok(Self { grant, attempt })
    }

    async fn run(
        self,
        args: &RunArgs,
        client: &Client,
        signals: &mut CaughtSignals,
    ) -> CliResult<ExitCode> {
        remarks::remark_on_grace(args.grace, self.grant.session().ttl());
        let own = self.attempt.as_ref().unwrap_or(self.grant.session());
        tokio::select! {
            biased;
            never = self.stop_with(own) => match never {},
            result = Box::pin(run_command(args, client, &self.grant, own, signals)) => result,
        }
    }

    /// Gives up this process's lease of the grant once the step's own session is lost. The
    /// supervisor then stops the command, as after any loss.
    async fn stop_with(&self, own: &Session) -> Infallible {
        own.lost().await;
        self.grant.session().leave_to_expire();
        std::future::pending().await
    }
}

async fn open_attempt(client: &Client, grant: &Grant, attempt: TaskAttempt) -> CliResult<Session> {
    let request = v1::GetSessionRequest {
        session_id: grant.session().id().to_string(),
        ..v1::GetSessionRequest::default()
    };
    let holding = client.get_session(request).await.map_err(run_failed)?;
    if holding.task.as_deref() == Some(attempt.task.as_str()) {
        let message = format!(
            "{} is the task of the step that took the grant, so a retry of this step would end the \
             grant",
            attempt.task
        );
        let error = CliError::refused(Reason::InvalidArgument, message);
        return Err(run_failed(error).with_next_step("give each step a --task of its own"));
    }
    let options = OpenOptions::new(grant.session().ttl());
    let opened = client.open_attempt(grant.holder(), options, attempt).await;
    opened.map_err(not_acquired)
}
