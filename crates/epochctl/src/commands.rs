//! The list of commands, and the dispatch to their modules.
//!
//! A command's module holds its arguments and its code. The doc comments on arguments are the text
//! of `--help`.

mod acquire;
mod archive;
mod audit;
mod backup;
mod cluster;
mod drill;
mod explain;
mod form;
mod git;
mod grant;
mod guard;
mod held;
mod help;
mod history;
mod identity;
mod key;
mod member;
mod object;
mod permission;
mod proof;
mod record;
mod restart_pods;
mod run;
mod scope;
mod session;
mod statement;
mod task;
#[cfg(test)]
mod tests;
mod verify;
mod watch;
mod whoami;

use std::ffi::{OsStr, OsString};
use std::io::Write as _;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};

pub(crate) use self::guard::git_hook;
pub(crate) use self::run::watchdog_main;
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::Printer;

/// The command line of epochd: sessions, epochs and certificates.
#[derive(Debug, clap::Parser)]
#[command(name = "epochctl", version = crate::VERSION)]
pub(crate) struct CtlArgs {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: CtlCommand,
}

impl CtlArgs {
    /// Parses `line`, whose first word is the program's name, and this process's environment.
    pub(crate) fn read(line: &[OsString]) -> Result<Self, clap::Error> {
        let epochctl = help::grouped(without_empty_variables(Self::command()));
        let mut parsed = Self::from_arg_matches(&epochctl.try_get_matches_from(line)?)?;
        if parsed.globals.json {
            parsed.globals.printer = Printer::Json;
        }
        Ok(parsed)
    }
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum CtlCommand {
    /// Open, keep alive, show and close sessions.
    #[command(subcommand)]
    Session(session::SessionCommand),
    /// Show or clear the highest attempt of a job's task.
    #[command(subcommand)]
    Task(task::TaskCommand),
    /// Acquire one scope, any one of a set, or several scopes, all or none.
    Acquire(Box<acquire::AcquireArgs>),
    /// Cancel a wait for a scope.
    CancelWait(acquire::CancelWaitArgs),
    /// Release a grant.
    Release(grant::ReleaseArgs),
    /// Transfer a grant to another session, at the next epoch and ahead of the queue.
    Transfer(grant::TransferArgs),
    /// Get a fresh certificate for a current grant.
    Certify(grant::CertifyArgs),
    /// End a scope's current grant without its holder's consent.
    Revoke(scope::RevokeArgs),
    /// Show one scope, with its queue.
    Get(scope::GetArgs),
    /// List the scopes that are held.
    List(scope::ListArgs),
    /// Print grant events, one a line, until interrupted.
    Watch(watch::WatchArgs),
    /// Show who held a scope, and why each grant ended.
    History(Box<history::HistoryArgs>),
    /// Say where a certificate came from, and what became of its grant.
    Explain(Box<explain::ExplainArgs>),
    /// Write, read, list and delete the records of scopes.
    #[command(subcommand)]
    Record(record::RecordCommand),
    /// Verify a certificate offline, and show its claims.
    Verify(Box<verify::VerifyArgs>),
    /// Install and operate the guard of a PostgreSQL database or a git server.
    #[command(subcommand)]
    Guard(Box<guard::GuardCommand>),
    /// Push to a git branch, unless a later holder has taken over.
    #[command(subcommand)]
    Git(Box<git::GitCommand>),
    /// Write and read a scope's objects, in S3 or in a folder.
    #[command(subcommand)]
    Object(Box<object::ObjectCommand>),
    /// Manage the nodes' signing keys, the trust bundles and the pin.
    #[command(subcommand)]
    Key(Box<key::KeyCommand>),
    /// Sign and publish temporary exceptions with the root key.
    #[command(subcommand)]
    Statement(Box<statement::StatementCommand>),
    /// Create a holder key, to which certificates can be bound.
    #[command(subcommand)]
    HolderKey(proof::HolderKeyCommand),
    /// Prove possession of a certificate's holder key for one request (DPoP, RFC 9449).
    Proof(proof::ProofArgs),
    // The help of `run` and `held` is the doc comment of their argument structs.
    Run(Box<run::RunArgs>),
    Held(held::HeldArgs),
    /// Manage permissions. While there are none, everyone may do everything.
    #[command(subcommand)]
    Permission(permission::PermissionCommand),
    /// Let workloads log in with their platform's tokens, such as Kubernetes'.
    #[command(subcommand)]
    Identity(identity::IdentityCommand),
    /// Show your principal and permissions, or why the cluster refuses your token.
    Whoami,
    /// List operator actions or denied calls, newest first.
    Audit(audit::AuditArgs),
    /// Say whether the cluster is healthy, and what to do if it is not.
    ///
    /// Exits with 6 if the cluster cannot grant scopes.
    Status,
    /// Form a cluster from waiting nodes, and add or replace nodes.
    #[command(subcommand)]
    Cluster(Box<form::ClusterCommand>),
    /// List, add and remove the cluster's nodes.
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Back up the running cluster, or check a backup.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Move the leadership to another node.
    #[command(subcommand)]
    Leader(cluster::LeaderCommand),
    /// Inject faults, check the promises, and write a report.
    #[command(subcommand)]
    Drill(drill::DrillCommand),
    /// Show the cluster's storage format, and which formats each node can read.
    Version {
        #[command(subcommand)]
        command: Option<cluster::VersionCommand>,
    },
    /// Print a completion script for a shell.
    Completion {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

/// Treats empty environment variables as unset, because templates and unit files leave variables empty.
/// An empty `EPOCHCTL_OPEN_ID` is refused instead: the worker would silently lose its identity.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| {
        name != "EPOCHCTL_OPEN_ID" && std::env::var(name).is_ok_and(|value| value.trim().is_empty())
    };
    command
        .mut_args(|arg| match arg.get_env().is_some_and(is_empty) {
            true => arg.env(None),
            false => arg,
        })
        .mut_subcommands(without_empty_variables)
}

/// Runs the command to its end.
pub(crate) fn execute(args: CtlArgs) -> CliResult<ExitCode> {
    if let CtlCommand::Run(_) = args.command {
        return run::RunArgs::run();
    }
    let runtime = tokio::runtime::Runtime::new()
        .map_err(|error| CliError::local(format!("cannot start: {error}"), "try again"))?;
    let CtlArgs { globals, command } = args;
    // After an error, check whether the endpoint is a removed node. `status` checks that itself, and
    // `cluster` and `drill` may work with another cluster than the one at --endpoints.
    let looks_for_removal = !matches!(
        command,
        CtlCommand::Status | CtlCommand::Cluster(_) | CtlCommand::Drill(_)
    );
    let result = match runtime.block_on(Box::pin(dispatch(&globals, command))) {
        Err(error) if looks_for_removal => {
            Err(runtime.block_on(cluster::blame_removed_node(&globals, error)))
        }
        result => result,
    };
    // Do not wait for background work, such as closing a dropped session.
    runtime.shutdown_background();
    result
}

async fn dispatch(cli: &Globals, command: CtlCommand) -> CliResult<ExitCode> {
    match command {
        CtlCommand::Session(command) => command.run(cli).await?,
        CtlCommand::Task(command) => command.run(cli).await?,
        CtlCommand::Acquire(args) => args.run(cli).await?,
        CtlCommand::CancelWait(args) => args.run(cli).await?,
        CtlCommand::Transfer(args) => args.run(cli).await?,
        CtlCommand::Release(args) => args.run(cli).await?,
        CtlCommand::Certify(args) => args.run(cli).await?,
        CtlCommand::Revoke(args) => args.run(cli).await?,
        CtlCommand::Get(args) => args.run(cli).await?,
        CtlCommand::List(args) => args.run(cli).await?,
        CtlCommand::Watch(args) => args.run(cli).await?,
        CtlCommand::History(args) => Box::pin(args.run(cli)).await?,
        CtlCommand::Explain(args) => Box::pin(args.run(cli)).await?,
        CtlCommand::Record(command) => command.run(cli).await?,
        CtlCommand::Permission(command) => command.run(cli).await?,
        CtlCommand::Identity(command) => command.run(cli).await?,
        CtlCommand::Whoami => whoami::run(cli).await?,
        CtlCommand::Audit(args) => args.run(cli).await?,
        CtlCommand::Status => cluster::status(cli).await?,
        CtlCommand::Cluster(command) => Box::pin(command.run(cli)).await?,
        CtlCommand::Member(command) => command.run(cli).await?,
        CtlCommand::Backup(command) => command.run(cli).await?,
        CtlCommand::Drill(command) => return command.run(cli).await,
        CtlCommand::Leader(command) => command.run(cli).await?,
        CtlCommand::Version { command } => cluster::version(cli, command).await?,
        CtlCommand::Verify(args) => args.run(cli).await?,
        CtlCommand::Guard(command) => return command.run(cli).await,
        CtlCommand::Git(command) => Box::pin(command.run(cli)).await?,
        CtlCommand::Object(command) => Box::pin(command.run(cli)).await?,
        CtlCommand::Key(command) => command.run(cli).await?,
        CtlCommand::Statement(command) => command.run(cli).await?,
        CtlCommand::HolderKey(command) => command.run(cli)?,
        CtlCommand::Proof(args) => args.run(cli)?,
        CtlCommand::Run(_) => unreachable!("`execute` starts it without a runtime"),
        CtlCommand::Held(args) => return args.run(cli),
        CtlCommand::Completion { shell } => {
            // Generate the script in memory, because the generator panics if a write fails.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut CtlArgs::command(), "epochctl", &mut script);
            // A closed pipe is no error: the reader has what it wanted.
            drop(std::io::stdout().write_all(&script));
        }
    }
    Ok(ExitCode::SUCCESS)
}
