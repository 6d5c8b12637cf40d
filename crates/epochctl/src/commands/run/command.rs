//! Runs the command under a grant, and decides its result.

use epoch_client::{Client, Grant};

use super::args::RunArgs;
use super::errors::{lost, not_started, ran_out, run_died, run_failed};
use super::replacement::unless_replaced;
use super::session::RELEASE_TIMEOUT;
use super::{bundles, remarks};
use crate::exit::{CliError, CliResult};
use crate::output::remark;
use crate::supervisor::{
    Caller, GracePeriod, ProcessTree, RunFolder, StartError, refresh_certificate, supervise,
};

pub(super) async fn run_command(
    args: &RunArgs,
    client: &Client,
    grant: &Grant,
    caller: &mut Caller,
) -> CliResult<u8> {
    let is_step = args.detach.is_some() || args.resume.is_some();
    let grace = GracePeriod::new(args.grace, grant.session().ttl()).of_step(is_step);
    let folder = RunFolder::new(grant).map_err(|error| {
        let message = format!("cannot write the command's files: {error}");
        let next_step = "set TMPDIR to a writable folder, or mount a tmpfs at /dev/shm";
        run_failed(CliError::local(message, next_step))
    })?;
    let starting = ProcessTree::start(&args.command, grant, &folder, caller);
    let mut tree = starting.await.map_err(not_started)?;
    let exit = tokio::select! {
        exit = Box::pin(supervise(&mut tree, grant, caller, grace, remarks::intervention)) => exit,
        never = folder.keep_current(grant, remarks::unwritable_files) => never,
        never = Box::pin(bundles::keep_current(&folder, client, grant)) => never,
        never = Box::pin(refresh_certificate(grant)) => never,
    };
    if caller.has_died() {
        return Err(run_died());
    }
    // A loss takes precedence over the command's exit code: the command may have done its last work
    // after the loss.
    let result = match grant.loss() {
        Some(loss) => Err(lost(grant, loss, args.open_id.is_some())),
        None if exit.ran_out => Err(ran_out(grant)),
        None => Ok(exit.code),
    };
    unless_replaced(result, grant, caller).await
}

/// Cleans up after a signal that came before the command was started, and returns the error.
pub(super) async fn interrupted(
    signal: i32,
    caller: &mut Caller,
    cleanup: impl Future<Output = ()>,
) -> CliError {
    if caller.clean_up(RELEASE_TIMEOUT, cleanup).await.is_none() {
        remark("the session may be open; then it expires");
    }
    not_started(StartError::Interrupted(signal))
}
