//! Runs the command under a grant, and decides its result.

use std::process::ExitCode;

use epoch_client::{Client, Grant};

use super::args::RunArgs;
use super::errors::{lost, not_started, ran_out, run_failed, watchdog_died};
use super::replacement::unless_replaced;
use super::session::RELEASE_TIMEOUT;
use super::{bundles, remarks};
use crate::exit::{CliError, CliResult};
use crate::output::remark;
use crate::supervisor::signals::CaughtSignals;
use crate::supervisor::{GracePeriod, ProcessTree, RunFolder, refresh_certificate, supervise};

pub(super) async fn run_command(
    args: &RunArgs,
    client: &Client,
    grant: &Grant,
    signals: &mut CaughtSignals,
) -> CliResult<ExitCode> {
    let grace = GracePeriod::new(args.grace, grant.session().ttl());
    let folder = RunFolder::new(grant).map_err(|error| {
        let message = format!("cannot write the command's files: {error}");
        let next_step = "check the folder for temporary files (TMPDIR)";
        run_failed(CliError::local(message, next_step))
    })?;
    let mut others = CaughtSignals::user_defined_and_stop().map_err(run_failed)?;
    let starting = ProcessTree::start(&args.command, grant, &folder, grace.after_loss());
    let mut tree = starting.await.map_err(not_started)?;
    let exit = tokio::select! {
        exit = supervise(&mut tree, grant, signals, &mut others, grace, remarks::intervention) => exit,
        never = folder.keep_current(grant, remarks::unwritable_files) => never,
        never = Box::pin(bundles::keep_current(&folder, client, grant)) => never,
        never = Box::pin(refresh_certificate(grant)) => never,
    };
    // A loss takes precedence over the command's exit code: the command may have done its last work
    // after the loss.
    let result = match grant.loss() {
        Some(loss) => Err(lost(grant, loss, args.open_id.is_some())),
        None if exit.ran_out => Err(ran_out(grant)),
        None => exit.code.map(ExitCode::from).ok_or_else(watchdog_died),
    };
    unless_replaced(result, grant, signals).await
}

/// Cleans up after a signal that came before the command was started, and returns the error.
pub(super) async fn interrupted(
    signal: i32,
    signals: &mut CaughtSignals,
    cleanup: impl Future<Output = ()>,
) -> CliError {
    if signals.clean_up(RELEASE_TIMEOUT, cleanup).await.is_none() {
        remark("the session may be open; then it expires");
    }
    let message = format!("stopped by signal {signal} before the command was started");
    run_failed(CliError::local(message, "run it again"))
}
