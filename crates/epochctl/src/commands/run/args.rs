//! The arguments and the help of `run`.

use std::ffi::OsString;
use std::time::Duration;

use epoch_core::{Holder, OpenId, Scope};

use crate::args::{AcquireFlags, AttemptFlags, ttl};

/// Hold a scope while a command runs.
///
/// The command's environment has EPOCH, EPOCH_SCOPE and EPOCH_SESSION (the session's hash, never its
/// id), and four files. EPOCH_CERT_FILE is the certificate; it is renewed, so read it again for each
/// write. Touch EPOCH_PROGRESS_FILE to report progress for --stall-limit. `epochctl held` reads
/// EPOCH_LEASE_FILE. `epochctl git` and `epochctl object` read the trust bundles in EPOCH_BUNDLE_FILE.
/// With --task it also has EPOCH_TASK, EPOCH_ATTEMPT, and EPOCH_TASK_INTENT: an intent id that is the
/// same in all attempts. Write with it, so that a retry does not repeat an effect.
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
    pub(super) scope: Scope,
    /// The identity to act for.
    #[arg(long)]
    pub(super) holder: Holder,
    /// The session's TTL: from 1s to 24h. With 6s or more, the command survives a crash of the leader.
    #[arg(long, value_parser = ttl)]
    pub(super) ttl: Duration,
    /// How long the command has between TERM and KILL. Default: 10s. It has at most a quarter of the TTL
    /// if the lease is not renewed, and at most 1s once the scope is lost.
    #[arg(long, value_parser = epoch_proto::duration::parse, value_name = "DURATION")]
    pub(super) grace: Option<Duration>,
    /// Stop renewing the lease if the command has not touched EPOCH_PROGRESS_FILE for this long: from
    /// 1s to 24h. The lease then ends within its TTL.
    #[arg(long, value_parser = ttl, value_name = "DURATION")]
    pub(super) stall_limit: Option<Duration>,
    /// A UUID that identifies this worker across restarts. A restarted worker gets its scope back at
    /// once, under a new epoch that fences its predecessor. Anyone who knows the UUID can take the
    /// scope, and other users can see arguments: prefer the environment variable.
    #[arg(long, env = "EPOCHCTL_OPEN_ID", hide_env_values = true)]
    #[arg(value_name = "UUID")]
    pub(super) open_id: Option<OpenId>,
    #[command(flatten)]
    pub(super) attempt: AttemptFlags,
    #[command(flatten)]
    pub(super) flags: AcquireFlags,
    /// The command and its arguments. No shell is involved.
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}
