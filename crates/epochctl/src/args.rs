//! The list of commands, and the value parsers that several share. Whatever can be checked without a
//! node is refused during parsing, with exit code 2.

mod globals;
mod session_id;
#[cfg(test)]
mod tests;
mod usage_error;

use std::ffi::OsStr;
use std::time::Duration;

use clap::{CommandFactory as _, FromArgMatches as _};
use epoch_proto::duration;

pub(crate) use self::globals::Globals;
pub(crate) use self::session_id::{Redacted, SessionFlag, SessionPositional};
pub(crate) use self::usage_error::usage_error;
use crate::{
    acquire, audit, backup, bench, cluster, drill, explain, git, grant, guard, held, history,
    identity, key, member, object, permission, proof, record, run, scope, session, statement,
    verify, watch,
};

/// The longest TTL, stall limit, wait or lock delay.
pub(crate) const TTL_MAX: Duration = Duration::from_secs(24 * 3_600);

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
    /// Write, read and delete a scope's record.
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

/// A duration above zero.
pub(crate) fn positive(text: &str) -> Result<Duration, String> {
    let duration = duration::parse(text).map_err(|error| error.to_string())?;
    require(duration, !duration.is_zero(), "it must be more than zero")
}

/// A TTL or a stall limit.
pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = positive(text)?;
    let is_valid = (Duration::from_secs(1)..=TTL_MAX).contains(&ttl);
    require(ttl, is_valid, "it must be from 1s to 24h")
}

/// A wait or a lock delay.
pub(crate) fn up_to_a_day(text: &str) -> Result<Duration, String> {
    let duration = positive(text)?;
    require(duration, duration <= TTL_MAX, "it must be at most 24h")
}

/// The last step of a value parser: the value, or the rule that it breaks.
pub(crate) fn require<T>(value: T, is_valid: bool, rule: &str) -> Result<T, String> {
    is_valid.then_some(value).ok_or_else(|| rule.to_owned())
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
