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
use std::sync::Arc;

use epoch_client::Client;

pub(crate) use self::args::RunArgs;
use self::command::{interrupted, run_command};
use self::errors::{not_supervised, watchdog_died};
use self::session::RunSession;
use super::{CtlArgs, CtlCommand, cluster};
use crate::args::{Globals, remark_if_slip};
use crate::commands::session::remark_on_short_ttl;
use crate::exit::{CliError, CliResult, RUN_FAILED};
use crate::handle_file::HandleFile;
use crate::not_granted::WantedScopes;
use crate::stderr;
use crate::supervisor::{Caller, WatchdogLink, stand_in};

/// If this process was started as the watchdog of a `run`, does all that `run` was asked for.
pub(crate) fn watchdog_main() -> Option<ExitCode> {
    let read = WatchdogLink::accept()?.ok().and_then(|link| {
        let args = CtlArgs::read(&link.assignment.line).ok()?;
        Some((link, args.globals, args.command))
    });
    let Some((link, cli, CtlCommand::Run(args))) = read else {
        return Some(ExitCode::from(RUN_FAILED));
    };
    let code = args.watch(&cli, &link).unwrap_or_else(|error| {
        stderr::send(cli.printer.error_text(&error));
        error.code
    });
    stderr::flush();
    link.exit(code);
    Some(ExitCode::SUCCESS)
}

impl RunArgs {
    /// Starts the watchdog, and waits for it. Call this before any other thread is started.
    pub(crate) fn run() -> CliResult<ExitCode> {
        let code = stand_in().map_err(not_supervised)?;
        code.map(ExitCode::from).ok_or_else(watchdog_died)
    }

    fn watch(&self, cli: &Globals, link: &WatchdogLink) -> CliResult<u8> {
        // With one thread, a signal of this process is seen before any message that was sent after it.
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().map_err(not_supervised)?;
        let result = runtime.block_on(Box::pin(async {
            let mut caller = Caller::new(link).map_err(not_supervised)?;
            match Box::pin(self.hold_or_resume(cli, &mut caller)).await {
                Err(error) => Err(cluster::blame_removed_node(cli, error).await),
                code => code,
            }
        }));
        // Do not wait for background work, such as closing a dropped session.
        runtime.shutdown_background();
        result
    }

    async fn hold_or_resume(&self, cli: &Globals, caller: &mut Caller) -> CliResult<u8> {
        if self.open_id.is_some() && self.holder.is_none() {
            return Err(CliError::usage(
                "an open id (--open-id or EPOCHCTL_OPEN_ID) needs the same holder after each restart, \
                 and the default holder contains the process id",
                "add --holder NAME",
            ));
        }
        if self.detach.is_some() && self.ttl.is_none() {
            return Err(CliError::usage(
                "--detach needs --ttl, because nothing renews the lease between steps",
                "add a --ttl above the longest pause between two steps, such as --ttl 10m",
            ));
        }
        let file = self.detach.as_deref().map(HandleFile::open).transpose()?;
        let any_of = self.flags.any_of()?;
        let step = self.resume.as_ref().map(|_| self.step()).transpose()?;
        let handle = self.resume.as_deref().map(steps::handle_in).transpose()?;
        let client = cli.client()?;
        self.attempt.remark_on_task_name();
        let scopes = match (handle.zip(step), &self.scope, &any_of) {
            (Some((handle, step)), ..) => {
                return steps::resume(self, &client, &handle, step, caller).await;
            }
            (None, Some(scope), _) => {
                remark_if_slip("scope", scope.as_str());
                WantedScopes::One(scope)
            }
            (None, None, Some(set)) => WantedScopes::AnyOf(set),
            (None, None, None) => unreachable!("clap requires a scope, --any or --resume"),
        };
        self.hold(&client, scopes, file.map(Arc::new), caller).await
    }

    /// Acquires the scope and runs the command. Then releases the scope, or detaches its grant.
    async fn hold(
        &self,
        client: &Client,
        scopes: WantedScopes<'_>,
        file: Option<Arc<HandleFile>>,
        caller: &mut Caller,
    ) -> CliResult<u8> {
        remark_on_short_ttl(self.ttl());
        remarks::remark_on_grace(self.grace, self.ttl());
        let opening = RunSession::open(client, self, scopes, file.clone(), caller.id());
        let mut opening = Box::pin(opening);
        let mut session = tokio::select! {
            biased;
            signal = caller.interruption() => {
                // The cluster may have opened the session already, so await the reply and clean up.
                let cleanup = async {
                    if let Ok(session) = opening.await {
                        session.release(None).await;
                    }
                };
                return Err(interrupted(signal, caller, cleanup).await);
            }
            session = &mut opening => session?,
        };
        let acquired = tokio::select! {
            biased;
            signal = caller.interruption() => {
                return Err(interrupted(signal, caller, session.release(None)).await);
            }
            acquired = Box::pin(session.acquire()) => acquired,
        };
        let mut result = match &acquired {
            Ok(grant) => run_command(self, client, grant, caller).await,
            Err(error) => Err(error.clone()),
        };
        if let (Ok(grant), Some(file), Ok(0)) = (&acquired, &file, &result) {
            match steps::detach(grant, file).await {
                Ok(()) => return result,
                Err(error) => result = Err(error),
            }
        }
        session.release(acquired.as_ref().ok()).await;
        result
    }
}
