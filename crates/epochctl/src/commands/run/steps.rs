//! `run --detach` and `run --resume`: the first and the later steps of a grant that spans steps.
//!
//! Invariant: a resumed step never releases the scope, however it ends. Other steps may be running,
//! and the pipeline may retry this one.

use std::path::Path;
use std::process::ExitCode;

use epoch_client::{Client, Grant, Step};
use epoch_core::GrantHandle;
use tokio::time::timeout;

use super::args::RunArgs;
use super::command::{interrupted, run_command};
use super::errors::{not_detached, run_failed};
use super::remarks;
use super::session::RELEASE_TIMEOUT;
use crate::exit::CliResult;
use crate::handle_file;
use crate::supervisor::signals::CaughtSignals;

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
    step: Step,
    signals: &mut CaughtSignals,
) -> CliResult<ExitCode> {
    let resumed = tokio::select! {
        biased;
        signal = signals.next_number() => Err(signal),
        grant = client.resume_step(handle, step) => Ok(grant),
    };
    let result = match resumed {
        Ok(Ok(grant)) => {
            remarks::remark_on_grace(args.grace, grant.session().ttl());
            Box::pin(run_command(args, client, &grant, signals)).await
        }
        Ok(Err(error)) => Err(run_failed(error)),
        Err(signal) => return Err(interrupted(signal, signals, end(client)).await),
    };
    end(client).await;
    result
}

/// Waits for the last keepalive of the dropped grant. If that fails, the next step has less time.
async fn end(client: &Client) {
    drop(timeout(RELEASE_TIMEOUT, client.finish_closes()).await);
}
