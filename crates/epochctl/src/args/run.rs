//! What is typed to hold a scope while a command runs.

use std::ffi::OsString;
use std::time::Duration;

use epoch_core::{Holder, OpenId, Scope};

use super::grant::Terms;
use super::ttl;

/// The command finds in its environment: EPOCH; EPOCH_SCOPE; EPOCH_CERT_FILE, the certificate, to be
/// read again for each write, as it is renewed; EPOCH_PROGRESS_FILE, to be touched while the work
/// gets on, for --stall-limit; EPOCH_LEASE_FILE, which `epochctl held` reads to say whether the
/// scope is still held; and EPOCH_SESSION, the session's hash. It never gets the session's id.
///
/// The command and all that it starts are one process group, without a terminal. When the lease is
/// not renewed the group gets TERM, and KILL before anybody else can hold the scope; when the scope
/// is lost otherwise, TERM, and KILL after a second. TERM, INT, HUP and QUIT are passed on to the
/// group, and KILL follows after the grace; USR1 and USR2 are passed on and end nothing. Ctrl-Z stops
/// the group too, and it goes on only while it still holds the scope. The scope is given back when
/// nobody of the group is left.
#[derive(Debug, clap::Args)]
pub(crate) struct Run {
    /// The name of what is protected, such as reports/research-note.
    pub(crate) scope: Scope,
    /// The identity to act for.
    #[arg(long)]
    pub(crate) holder: Holder,
    /// The session's TTL: from 1s to 24h. From 6s on a crash of the leader ends no command.
    #[arg(long, value_parser = ttl)]
    pub(crate) ttl: Duration,
    /// How long the group may take to end once it is told to, before it is killed: 10s when absent.
    /// At most a quarter of the TTL when the lease is not renewed, and 1s once the scope is lost.
    #[arg(long, value_parser = epoch_proto::duration::parse, value_name = "DURATION")]
    pub(crate) grace: Option<Duration>,
    /// Let the scope go when the command has not touched EPOCH_PROGRESS_FILE for this long: from 1s
    /// to 24h. The lease then ends within its TTL.
    #[arg(long, value_parser = ttl, value_name = "DURATION")]
    pub(crate) stall_limit: Option<Duration>,
    /// A UUID of this worker's own, the same at each start: started again, it gets its scope back at
    /// once, under a new epoch that fences the process before. Whoever knows it can take the scope:
    /// others can see arguments, so that the environment is the better place.
    #[arg(
        long,
        env = "EPOCHCTL_OPEN_ID",
        hide_env_values = true,
        value_name = "UUID"
    )]
    pub(crate) open_id: Option<OpenId>,
    #[command(flatten)]
    pub(crate) terms: Terms,
    /// A resource the certificate is for; may be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) audience: Vec<String>,
    /// The command and its arguments. No shell is involved.
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}
