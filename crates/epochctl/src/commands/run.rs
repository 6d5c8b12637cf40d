//! `run`: holds a scope while a command runs. [`epochctl_supervisor`] controls the processes.

mod args;
mod bundles;
mod errors;
mod remarks;
mod replacement;
mod session;

use std::process::ExitCode;

use epoch_client::Grant;
use epochctl_supervisor::signals::CaughtSignals;
use epochctl_supervisor::{GracePeriod, ProcessTree, RunFolder, refresh_certificate, supervise};

pub(crate) use self::args::RunArgs;
use self::errors::{lost, not_started, ran_out, run_failed, watchdog_died};
use self::replacement::unless_replaced;
use self::session::{RELEASE_TIMEOUT, RunSession};
use crate::args::{Globals, remark_if_slip};
use crate::commands::session::remark_on_short_ttl;
use crate::exit::{CliError, CliResult};
use crate::output::remark;

impl RunArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult<ExitCode> {
        if self.open_id.is_some() && self.holder.is_none() {
            return Err(CliError::usage(
                "an open id (--open-id or EPOCHCTL_OPEN_ID) needs the same holder after each restart, \
                 and the default holder contains the process id",
                "add --holder NAME",
            ));
        }
        let client = cli.client()?;
        remark_if_slip("scope", self.scope.as_str());
        self.attempt.remark_on_task_name();
        remark_on_short_ttl(self.ttl);
        let grace = GracePeriod::new(self.grace, self.ttl);
        if let Some(warning) = remarks::grace_warning(self.grace, self.ttl) {
            remark(warning);
        }
        // Catch signals before anything is held. Otherwise a signal could kill `run` and orphan the
        // command.
        let mut signals = CaughtSignals::terminating().map_err(run_failed)?;
        // USR1 and USR2 are discarded until there is a command.
        drop(CaughtSignals::user_defined().map_err(run_failed)?);
        let mut opening = Box::pin(RunSession::open(&client, &self));
        let session = tokio::select! {
            biased;
            signal = signals.next_number() => {
                // The cluster may have opened the session already, so await the reply and clean up.
                let cleanup = async {
                    if let Ok(session) = opening.await {
                        session.release(None).await;
                    }
                };
                return Err(interrupted(signal, &mut signals, cleanup).await);
            }
            session = &mut opening => session?,
        };
        let acquired = tokio::select! {
            biased;
            signal = signals.next_number() => {
                return Err(interrupted(signal, &mut signals, session.release(None)).await);
            }
            acquired = session.acquire() => acquired,
        };
        let result = match &acquired {
            Ok(grant) => self.run_command(&client, grant, grace, &mut signals).await,
            Err(error) => Err(error.clone()),
        };
        session.release(acquired.as_ref().ok()).await;
        result
    }

    async fn run_command(
        &self,
        client: &epoch_client::Client,
        grant: &Grant,
        grace: GracePeriod,
        signals: &mut CaughtSignals,
    ) -> CliResult<ExitCode> {
        let folder = RunFolder::new(grant).map_err(|error| {
            let message = format!("cannot write the command's files: {error}");
            let next_step = "check the folder for temporary files (TMPDIR)";
            run_failed(CliError::local(message, next_step))
        })?;
        let mut others = CaughtSignals::user_defined_and_stop().map_err(run_failed)?;
        let starting = ProcessTree::start(&self.command, grant, &folder, grace.after_loss());
        let mut tree = starting.await.map_err(not_started)?;
        let exit = tokio::select! {
            exit = supervise(&mut tree, grant, signals, &mut others, grace, remarks::intervention) => exit,
            never = folder.keep_current(grant, remarks::unwritable_files) => match never {},
            never = Box::pin(bundles::keep_current(&folder, client, grant)) => match never {},
            never = Box::pin(refresh_certificate(grant)) => match never {},
        };
        // A loss takes precedence over the command's exit code: the command may have done its last work
        // after the loss.
        let result = match grant.loss() {
            Some(loss) => Err(lost(grant, loss, self.open_id.is_some())),
            None if exit.ran_out => Err(ran_out(grant)),
            None => exit.code.map(ExitCode::from).ok_or_else(watchdog_died),
        };
        unless_replaced(result, grant.session(), signals).await
    }
}

/// Cleans up after a signal that came before the command was started, and returns the error.
async fn interrupted(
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
