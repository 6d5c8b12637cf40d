//! `run`: holds a scope while a command runs.

mod descendants;
mod folder;
mod grace;
mod lease_deadline;
mod lineage;
mod open_calls;
mod session;
mod supervise;
mod tree;
pub(crate) mod watchdog;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use epoch_client::{Grant, GrantLoss};
use epoch_core::{Holder, OpenId, Reason, Scope};

use self::folder::RunFolder;
pub(crate) use self::folder::is_abandoned;
use self::grace::GracePeriod;
pub(crate) use self::lease_deadline::LeaseDeadline;
use self::session::{RELEASE_TIMEOUT, RunSession};
use self::supervise::supervise;
use self::tree::ProcessTree;
use crate::acquire::AcquireFlags;
use crate::args::{Globals, ttl};
use crate::exit::{CliError, CliResult, RUN_FAILED, RUN_LOST};
use crate::output::note;
use crate::session::note_short_ttl;
use crate::signals::CaughtSignals;

/// Hold a scope while a command runs.
///
/// The command's environment has EPOCH, EPOCH_SCOPE and EPOCH_SESSION (the session's hash, never its
/// id), and four files. EPOCH_CERT_FILE is the certificate; it is renewed, so read it again for each
/// write. Touch EPOCH_PROGRESS_FILE to report progress for --stall-limit. `epochctl held` reads
/// EPOCH_LEASE_FILE. `epochctl git` and `epochctl object` read the trust bundles in EPOCH_BUNDLE_FILE.
///
/// The command has no terminal. It is ended with all its descendants, whatever their process group or
/// session, and the scope is released when all have exited. If the lease is not renewed, they get
/// TERM, then KILL before anyone else can hold the scope. If the scope is lost in another way, or
/// `run` is killed, they get TERM, and KILL a second later. TERM, INT, HUP and QUIT are forwarded, as
/// is TERM for ALRM and other signals that would end `run`; KILL follows after the grace. USR1 and USR2
/// are only forwarded. Ctrl-Z and STOP stop the command too, and it resumes only if it still holds the
/// scope. Only `epoch-gateway stdio` and its server may first finish a tool call, within its time-out.
#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// The scope, such as reports/research-note.
    scope: Scope,
    /// The identity to act for.
    #[arg(long)]
    holder: Holder,
    /// The session's TTL: from 1s to 24h. With 6s or more, the command survives a crash of the leader.
    #[arg(long, value_parser = ttl)]
    ttl: Duration,
    /// How long the command has between TERM and KILL. Default: 10s. It has at most a quarter of the TTL
    /// if the lease is not renewed, and at most 1s once the scope is lost.
    #[arg(long, value_parser = epoch_proto::duration::parse, value_name = "DURATION")]
    grace: Option<Duration>,
    /// Stop renewing the lease if the command has not touched EPOCH_PROGRESS_FILE for this long: from
    /// 1s to 24h. The lease then ends within its TTL.
    #[arg(long, value_parser = ttl, value_name = "DURATION")]
    stall_limit: Option<Duration>,
    /// A UUID that identifies this worker across restarts. A restarted worker gets its scope back at
    /// once, under a new epoch that fences its predecessor. Anyone who knows the UUID can take the
    /// scope, and other users can see arguments: prefer the environment variable.
    #[arg(long, env = "EPOCHCTL_OPEN_ID", hide_env_values = true)]
    #[arg(value_name = "UUID")]
    open_id: Option<OpenId>,
    #[command(flatten)]
    flags: AcquireFlags,
    /// The command and its arguments. No shell is involved.
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

impl RunArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult<ExitCode> {
        let client = cli.client()?;
        note_short_ttl(self.ttl);
        let grace = GracePeriod::new(self.grace, self.ttl);
        if let Some(warning) = grace.warning() {
            note(warning);
        }
        // Catch signals before anything is held, so that none kills `run` and orphans the command.
        let mut signals = CaughtSignals::terminating().map_err(run_failed)?;
        // USR1 and USR2 are discarded until there is a command.
        drop(CaughtSignals::user_defined().map_err(run_failed)?);
        let mut opening = Box::pin(RunSession::open(&client, &self));
        let session = tokio::select! {
            biased;
            signal = signals.next_number() => {
                // The cluster may have opened the session already.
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
        let starting = ProcessTree::start(&self.command, grant, &folder.files, grace.after_loss());
        let mut tree = starting.await?;
        let exit = tokio::select! {
            exit = supervise(&mut tree, grant, signals, &mut others, grace) => exit,
            never = folder.keep_current(grant) => match never {},
            never = Box::pin(folder.keep_bundles(client, grant)) => match never {},
            never = Box::pin(folder::refresh_certificate(grant)) => match never {},
        };
        // A loss outranks the exit code: the command's last work may have come after it.
        match grant.loss() {
            Some(loss) => Err(lost(grant, loss, self.open_id.is_some())),
            None if exit.ran_out => Err(ran_out(grant)),
            None => exit.code.map(ExitCode::from).ok_or_else(watchdog_died),
        }
    }
}

fn run_failed(error: CliError) -> CliError {
    error.with_code(RUN_FAILED)
}

fn watchdog_died() -> CliError {
    let message = "the command was killed, because its parent process epoch-watchdog has died";
    let next_step = "check what killed that process, and the limits on memory and processes";
    run_failed(CliError::local(message, next_step))
}

/// Cleans up after a signal that came before the command was started, and returns the error.
async fn interrupted(
    signal: i32,
    signals: &mut CaughtSignals,
    cleanup: impl Future<Output = ()>,
) -> CliError {
    if signals.clean_up(RELEASE_TIMEOUT, cleanup).await.is_none() {
        note("the session may be open; then it expires");
    }
    let message = format!("stopped by signal {signal} before the command was started");
    run_failed(CliError::local(message, "run it again"))
}

fn lost(grant: &Grant, loss: GrantLoss, has_open_id: bool) -> CliError {
    let reason = match loss {
        GrantLoss::Session(_) => Reason::SessionExpired,
        GrantLoss::Superseded | GrantLoss::Transferred | GrantLoss::Released => {
            Reason::EpochSuperseded
        }
    };
    let scope = grant.scope();
    let message = format!("{scope} was lost while the command ran: {loss}");
    let error = CliError::refused(reason, message).with_code(RUN_LOST);
    if !has_open_id || loss != GrantLoss::Superseded {
        return error;
    }
    error.with_next_step(
        "if no operator revoked it, another `run` with the same open id has taken it: give each \
         worker its own",
    )
}

/// The command was stopped before its lease ended.
fn ran_out(grant: &Grant) -> CliError {
    let why = match grant.session().is_stalled() {
        true => "it did not touch its progress file within the stall limit",
        false => "no keepalive was acknowledged for most of its TTL",
    };
    let scope = grant.scope();
    let message = format!("{scope} was given up while the command ran: {why}");
    CliError::refused(Reason::SessionExpired, message).with_code(RUN_LOST)
}
