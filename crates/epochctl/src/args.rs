//! What can be typed. What the command line can see to be wrong is refused here, with exit code 2.

mod backup;
mod connection;
mod grant;
mod guard;
mod held;
mod key;
mod member;
mod permission;
mod proof;
mod record;
mod refused;
mod run;
mod scope;
mod secret;
mod session;
mod verify;

use std::ffi::OsStr;
use std::time::Duration;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use epoch_client::{ATTEMPT_TIMEOUT_DEFAULT, Endpoint, EndpointError, Options};
use epoch_proto::duration;

pub(crate) use backup::BackupCommand;
pub(crate) use connection::Connection;
pub(crate) use grant::{Acquire, CancelWait, Certify, OfGrant, Transfer};
pub(crate) use guard::{
    Database, GuardAdvance, GuardCommand, GuardInstall, GuardRefusals, GuardSql,
};
pub(crate) use held::Held;
pub(crate) use key::{
    KeyCommand, KeySign, NodeKey, StatementCommand, StatementMake, StatementTerms,
};
pub(crate) use member::{Addresses, MemberCommand};
pub(crate) use permission::{
    Audit, PermissionCommand, PermissionGrant, PermissionLimits, PermissionRevoke, TokenAdd,
    TokenCommand, TokenRemove, Verb,
};
pub(crate) use proof::{HolderKeyCommand, Proof};
pub(crate) use record::{RecordCommand, RecordDelete, RecordGet, RecordPut};
pub(crate) use refused::refused;
pub(crate) use run::Run;
pub(crate) use scope::{Get, List, Revoke, Watch};
pub(crate) use session::{SessionCommand, SessionList, SessionOpen};
pub(crate) use verify::Verify;

use crate::exit::Failure;

/// The bounds of a session's TTL, and of its stall limit. Waits and lock delays have the upper one.
const TTL_MIN: Duration = Duration::from_secs(1);
pub(crate) const TTL_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The command line of epochd: sessions, epochs and certificates.
#[derive(Debug, Parser)]
#[command(name = "epochctl", version, after_help = EXIT_CODES)]
pub(crate) struct Args {
    /// Client addresses of the nodes, with https:// where they serve over TLS; the leader is found
    /// from any of them.
    #[arg(
        long,
        global = true,
        env = "EPOCHCTL_ENDPOINTS",
        value_parser = endpoints,
        value_name = "HOST:PORT,…",
        default_value = "127.0.0.1:7600,127.0.0.1:7601,127.0.0.1:7602"
    )]
    pub(crate) endpoints: Vec<Endpoints>,

    /// How results are printed: a table to read, or JSON with stable names.
    #[arg(
        short,
        long,
        global = true,
        env = "EPOCHCTL_OUTPUT",
        value_enum,
        default_value = "table"
    )]
    pub(crate) output: Format,

    /// How long a call may take in all, retries included.
    #[arg(long, global = true, value_parser = positive, value_name = "DURATION", default_value = "10s")]
    pub(crate) deadline: Duration,

    #[command(flatten)]
    pub(crate) connection: Connection,

    #[command(subcommand)]
    pub(crate) command: Command,
}

const EXIT_CODES: &str = "\
Exit codes: 0 ok, 1 error, 2 usage, 3 held or timed out, 4 superseded or expired (stop), 6 unavailable.
`run` passes the command's code on, and uses 124 (lost while running), 125 (not acquired, or a \
failure of its own), 126 (cannot execute) and 127 (not found).";

impl Args {
    /// Reads the arguments and the environment of this process.
    pub(crate) fn read() -> Result<Self, clap::Error> {
        Self::from_arg_matches(&without_empty_variables(Self::command()).try_get_matches()?)
    }

    /// How the nodes are called.
    pub(crate) fn options(&self) -> Result<Options, Failure> {
        Ok(Options {
            deadline: self.deadline,
            attempt_timeout: ATTEMPT_TIMEOUT_DEFAULT.min(self.deadline),
            tls: self.connection.tls()?,
            token: self.connection.token()?,
            ..Options::default()
        })
    }
}

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Table,
    Json,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Open, keep alive, show and close sessions.
    #[command(subcommand)]
    Session(SessionCommand),
    /// Take scopes for a session: several, all or none; one, also after a wait.
    Acquire(Box<Acquire>),
    /// End a wait for a scope.
    CancelWait(CancelWait),
    /// Give a grant back.
    Release(OfGrant),
    /// Give a grant to another session, at the next epoch and before the queue.
    Transfer(Transfer),
    /// Ask for a fresh certificate of a current grant.
    Certify(Certify),
    /// End the current grant of a scope (for operators). Its holder is not asked.
    Revoke(Revoke),
    /// Show one scope, with its queue.
    Get(Get),
    /// List the scopes that are held.
    List(List),
    /// Print what happens to grants, a line an event, until interrupted.
    Watch(Watch),
    /// Write, read and remove a scope's record.
    #[command(subcommand)]
    Record(RecordCommand),
    /// Verify a certificate offline, and show what it says.
    Verify(Box<Verify>),
    /// Install and operate the guard of a PostgreSQL database.
    #[command(subcommand)]
    Guard(Box<GuardCommand>),
    /// See to the nodes' signing keys, the trust bundles and the pin (for operators).
    #[command(subcommand)]
    Key(Box<KeyCommand>),
    /// Make exceptions for a time, signed with the root key (for operators).
    #[command(subcommand)]
    Statement(Box<StatementCommand>),
    /// Make a key of the holder's own, which certificates then name.
    #[command(subcommand)]
    HolderKey(HolderKeyCommand),
    /// Prove for one request that one has the key that its certificate names (DPoP, RFC 9449).
    Proof(Proof),
    /// Hold a scope while a command runs.
    Run(Box<Run>),
    /// Say, in a command under `run`, whether it still holds its scope.
    Held(Held),
    /// Say who may do what (for operators). Without any permission, everyone may do everything.
    #[command(subcommand)]
    Permission(PermissionCommand),
    /// List what operators did, or what was denied, newest first (for operators).
    Audit(Audit),
    /// Show the nodes, the leader and the clocks, as one node sees them. Exits with 6 without a leader.
    Status,
    /// See who is in the cluster, and change it (for operators).
    #[command(subcommand)]
    Member(MemberCommand),
    /// Make a backup of the running cluster, or check one (for operators).
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Have another node lead (for operators).
    #[command(subcommand)]
    Leader(LeaderCommand),
    /// Show the format of what the cluster stores, and which ones each node can read.
    Version {
        #[command(subcommand)]
        command: Option<VersionCommand>,
    },
    /// Print a completion script for a shell.
    Completion {
        /// The shell.
        shell: Shell,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum LeaderCommand {
    /// Have the leader hand its leadership on. No session is lost by it.
    Transfer {
        /// To this voter; to the fittest one when absent.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        node: Option<u64>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum VersionCommand {
    /// Raise the format by one, once every node can read the next (for operators). For good: older
    /// versions can never read the cluster's data again.
    Raise,
}

fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = positive(text)?;
    match (TTL_MIN..=TTL_MAX).contains(&ttl) {
        true => Ok(ttl),
        false => Err("it is from 1s to 24h".to_owned()),
    }
}

/// A wait or a lock delay.
fn up_to_a_day(text: &str) -> Result<Duration, String> {
    let duration = positive(text)?;
    match duration <= TTL_MAX {
        true => Ok(duration),
        false => Err("it is at most 24h".to_owned()),
    }
}

fn positive(text: &str) -> Result<Duration, String> {
    match duration::parse(text).map_err(|error| error.to_string())? {
        Duration::ZERO => Err("it must be more than zero".to_owned()),
        duration => Ok(duration),
    }
}

/// One value of `--endpoints`: addresses with commas or spaces between them.
#[derive(Debug, Clone)]
pub(crate) struct Endpoints(pub(crate) Vec<Endpoint>);

fn endpoints(text: &str) -> Result<Endpoints, EndpointError> {
    let parts = text.split(',').flat_map(str::split_whitespace);
    parts
        .map(str::parse)
        .collect::<Result<_, _>>()
        .map(Endpoints)
}

/// An empty environment variable counts as unset: templates and unit files leave them so. An empty
/// open id is still refused, as a worker would silently lose its identity.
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

#[cfg(test)]
mod tests;
