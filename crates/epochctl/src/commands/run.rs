//! `run`: holds a scope while a command runs. [`crate::supervisor`] controls the processes.

mod args;
mod bundles;
mod command;
mod errors;
mod remarks;
mod replacement;
mod session;
mod steps;

use std::process::ExitCode;

use epoch_client::Client;

use crate::supervisor::signals::CaughtSignals;

pub(crate) use self::args::RunArgs;
use self::command::{interrupted, run_command};
use self::errors::run_failed;
use self::session::RunSession;
use crate::args::{Globals, remark_if_slip};
use crate::commands::session::remark_on_short_ttl;
use crate::exit::{CliError, CliResult};
use crate::handle_file;
use crate::not_granted::WantedScopes;

impl RunArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult<ExitCode> {
        if self.open_id.is_some() && self.holder.is_none() {
            return Err(CliError::usage(
                "an open id (--open-id or EPOCHCTL_OPEN_ID) needs the same holder after each restart, \
                 and the default holder contains the process id",
                "add --holder NAME",
            ));
        }
        if let Some(file) = &self.detach {
            if self.ttl.is_none() {
                return Err(CliError::usage(
                    "--detach needs --ttl, because nothing renews the lease between steps",
                    "add a --ttl above the longest pause between two steps, such as --ttl 10m",
                ));
            }
            handle_file::check_writable(file)?;
        }
        let any_of = self.flags.any_of()?;
        let step = self.resume.as_ref().map(|_| self.step()).transpose()?;
        let handle = self.resume.as_deref().map(handle_file::read).transpose()?;
        let client = cli.client()?;
        self.attempt.remark_on_task_name();
        // Catch signals before anything is held. Otherwise a signal could kill `run` and orphan the
        // command.
        let mut signals = CaughtSignals::terminating().map_err(run_failed)?;
        // USR1 and USR2 are discarded until there is a command.
        drop(CaughtSignals::user_defined().map_err(run_failed)?);
        let scopes = match (handle.zip(step), &self.scope, &any_of) {
            (Some((handle, step)), ..) => {
                return steps::resume(&self, &client, &handle, step, &mut signals).await;
            }
            (None, Some(scope), _) => {
                remark_if_slip("scope", scope.as_str());
                WantedScopes::One(scope)
            }
            (None, None, Some(set)) => WantedScopes::AnyOf(set),
            (None, None, None) => unreachable!("clap requires a scope, --any or --resume"),
        };
        self.hold(&client, scopes, &mut signals).await
    }

    /// Acquires the scope and runs the command. Then releases the scope, or detaches its grant.
    async fn hold(
        &self,
        client: &Client,
        scopes: WantedScopes<'_>,
        signals: &mut CaughtSignals,
    ) -> CliResult<ExitCode> {
        remark_on_short_ttl(self.ttl());
        remarks::remark_on_grace(self.grace, self.ttl());
        let mut opening = Box::pin(RunSession::open(client, self, scopes));
        let mut session = tokio::select! {
            biased;
            signal = signals.next_number() => {
                // The cluster may have opened the session already, so await the reply and clean up.
                let cleanup = async {
                    if let Ok(session) = opening.await {
                        session.release(None).await;
                    }
                };
                return Err(interrupted(signal, signals, cleanup).await);
            }
            session = &mut opening => session?,
        };
        let acquired = tokio::select! {
            biased;
            signal = signals.next_number() => {
                return Err(interrupted(signal, signals, session.release(None)).await);
            }
            acquired = Box::pin(session.acquire()) => acquired,
        };
        let mut result = match &acquired {
            Ok(grant) => run_command(self, client, grant, signals).await,
            Err(error) => Err(error.clone()),
        };
        if let (Ok(grant), Some(file)) = (&acquired, &self.detach)
            && result.as_ref().is_ok_and(|code| *code == ExitCode::SUCCESS)
        {
            match steps::detach(grant, file).await {
                Ok(()) => return result,
                Err(error) => result = Err(error),
            }
        }
        session.release(acquired.as_ref().ok()).await;
        result
    }
}
