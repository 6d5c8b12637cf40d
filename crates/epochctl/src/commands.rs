//! The list of commands, and the way from each to its code.
//!
//! A command's module holds its arguments and its code. The doc comments on arguments are the text
//! of `--help`.

mod acquire;
mod archive;
mod audit;
mod backup;
mod bench;
mod cluster;
mod drill;
mod explain;
mod form;
mod git;
mod grant;
mod guard;
mod held;
mod history;
mod identity;
mod key;
mod member;
mod object;
mod permission;
mod proof;
mod record;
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

use std::ffi::OsStr;
use std::io::Write as _;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};

pub(crate) use self::guard::git_hook;
use crate::args::Globals;
use crate::exit::{CliError, CliResult};

const EXIT_CODES: &str = "\
Exit codes: 0 ok, 1 error, 2 usage, 3 held or timed out, 4 superseded or expired (stop), 6 unavailable.
`run` exits with the command's code, or with 124 (lost while running), 125 (not acquired, or `run` \
itself failed), 126 (cannot execute) or 127 (not found).";

/// The command line of epochd: sessions, epochs and certificates.
#[derive(Debug, clap::Parser)]
#[command(name = "epochctl", version, after_help = EXIT_CODES)]
pub(crate) struct CtlArgs {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: CtlCommand,
}

impl CtlArgs {
    /// Parses this process's arguments and environment.
    pub(crate) fn read() -> Result<Self, clap::Error> {
        Self::from_arg_matches(&without_empty_variables(Self::command()).try_get_matches()?)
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
    /// Acquire one scope, waiting if asked to, or several scopes, all or none.
    Acquire(Box<acquire::AcquireArgs>),
    /// Cancel a wait for a scope.
    CancelWait(acquire::CancelWaitArgs),
    /// Release a grant.
    Release(grant::GrantArgs),
    /// Transfer a grant to another session, at the next epoch and ahead of the queue.
    Transfer(grant::TransferArgs),
    /// Get a fresh certificate for a current grant.
    Certify(grant::CertifyArgs),
    /// End a scope's current grant without its holder's consent (for operators).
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
    /// Manage the nodes' signing keys, the trust bundles and the pin (for operators).
    #[command(subcommand)]
    Key(Box<key::KeyCommand>),
    /// Sign and publish temporary exceptions with the root key (for operators).
    #[command(subcommand)]
    Statement(Box<statement::StatementCommand>),
    /// Create a holder key, to which certificates can be bound.
    #[command(subcommand)]
    HolderKey(proof::HolderKeyCommand),
    /// Prove possession of a certificate's holder key for one request (DPoP, RFC 9449).
    Proof(proof::ProofArgs),
    // The help of these two is on their arguments.
    Run(Box<run::RunArgs>),
    Held(held::HeldArgs),
    /// Manage permissions (for operators). While there are none, everyone may do everything.
    #[command(subcommand)]
    Permission(permission::PermissionCommand),
    /// Let workloads log in with their platform's tokens, such as Kubernetes' (for operators).
    #[command(subcommand)]
    Identity(identity::IdentityCommand),
    /// Say who the cluster takes you for and what you may do, or why it refuses your token.
    Whoami,
    /// List operator actions or denied calls, newest first (for operators).
    Audit(audit::AuditArgs),
    /// Say whether the cluster is healthy, and what to do. Exits with 6 if nothing is granted.
    Status,
    /// Form a cluster from waiting nodes, and add or replace nodes (for operators).
    #[command(subcommand)]
    Cluster(Box<form::ClusterCommand>),
    /// List, add and remove the cluster's nodes (for operators).
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Back up the running cluster, or check a backup (for operators).
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Move the leadership to another node (for operators).
    #[command(subcommand)]
    Leader(cluster::LeaderCommand),
    /// Inject faults, check the promises, and write a report (for operators).
    #[command(subcommand)]
    Drill(drill::DrillCommand),
    /// Measure epochd on this machine, alone or beside etcd, and write a report.
    ///
    /// Starts three nodes of its own for each measurement. No other cluster is contacted.
    Bench(Box<bench::BenchArgs>),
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

/// An empty environment variable counts as unset, because templates and unit files leave them empty.
/// An empty open id is still refused: the worker would silently lose its identity.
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
    let runtime = tokio::runtime::Runtime::new()
        .map_err(|error| CliError::local(format!("cannot start: {error}"), "try again"))?;
    let CtlArgs { globals, command } = args;
    // `status` has looked already, and the others need not use the cluster of --endpoints.
    let looks_for_removal = !matches!(
        command,
        CtlCommand::Status | CtlCommand::Cluster(_) | CtlCommand::Drill(_) | CtlCommand::Bench(_)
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
        CtlCommand::Release(grant) => grant.release(cli).await?,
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
        CtlCommand::Bench(args) => args.run(cli).await?,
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
        CtlCommand::Run(args) => return args.run(cli).await,
        CtlCommand::Held(args) => return args.run(cli),
        CtlCommand::Completion { shell } => {
            // Into memory first: the generator panics if it cannot write.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut CtlArgs::command(), "epochctl", &mut script);
            // A closed pipe is no error: the reader has what it wanted.
            drop(std::io::stdout().write_all(&script));
        }
    }
    Ok(ExitCode::SUCCESS)
}
