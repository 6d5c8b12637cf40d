//! The arguments and the help of `run`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use epoch_client::Step;
use epoch_core::{Holder, OpenId, Scope, StepNumber};

use crate::args::{AcquireFlags, AttemptFlags, ttl};
use crate::exit::{CliError, CliResult};

const TTL_DEFAULT: Duration = Duration::from_secs(10);

const USAGE: &str = "\
epochctl run [OPTIONS] <SCOPE> -- <CMD>...
       epochctl run [OPTIONS] --any <SCOPE>... -- <CMD>...
       epochctl run [OPTIONS] --resume <FILE> --step <NUMBER> -- <CMD>...";

const DETAILS: &str = "\
Examples:
  epochctl run reports/note -- ./write-report      # fails at once if the scope is held
  epochctl run reports/note --wait -- ./write-report
  epochctl run reports/note --wait 5m --holder worker-3 --ttl 30s -- ./write-report
  epochctl run --any sandboxes/{1..50} --wait -- ./agent      # EPOCH_SCOPE says which
  epochctl run leader --wait forever --metadata 10.0.0.7:80 -- ./scheduler

One grant for the steps of a pipeline:
  epochctl run deploy/prod --ttl 10m --detach grant -- ./plan
  epochctl run --resume grant --step 1 -- ./apply
  epochctl release --handle grant

The command's environment:
  EPOCH, EPOCH_SCOPE   The grant's epoch and scope.
  EPOCH_RUN_ID         An id that is the same in all steps of a pipeline, unlike the epoch.
  EPOCH_SESSION        The session's hash. The command never gets the session's id.
  EPOCH_CERT_FILE      The certificate. `run` renews it, so read the file for each write.
  EPOCH_PROGRESS_FILE  Touch this file to report progress for --stall-limit.
  EPOCH_LEASE_FILE     The lease's end, which `epochctl held` reads.
  EPOCH_BUNDLE_FILE    The trust bundles, which `epochctl git` and `epochctl object` read.
  EPOCH_TASK, EPOCH_STEP, EPOCH_ATTEMPT, EPOCH_TASK_INTENT
                       Set with --task or --step. EPOCH_TASK_INTENT is an intent id that all
                       attempts share. Write with that id, so that a retry does not repeat an effect.
  It lacks EPOCHCTL_SESSION, EPOCHCTL_OPEN_ID, EPOCHCTL_DATABASE, EPOCHCTL_KEYS, EPOCHD_TICKET,
  EPOCHD_TICKET_FILE, and a URL in EPOCH_LEDGER.

The terminal and signals:
  The command has the terminal, and gets each signal once. Ctrl-C, Ctrl-Z and fg work as without
  `run`, and the scope stays held meanwhile. STOP freezes the command and the keepalives, as a
  paused machine would.

How the command is stopped:
  `run` stops the command together with all its descendants, whatever their process group or session,
  and releases the scope when all have exited.
  - If the lease is not renewed, they get TERM, and KILL before anyone else can hold the scope.
  - If the scope is lost in another way, or `run` is killed, they get TERM, and KILL 1s later.
  - What the command leaves behind gets TERM, and KILL after --grace.
  - `epoch-gateway stdio` and its server may first finish a tool call, within the call's time-out.

Exit codes:
  The command's own code, or 2 (wrong arguments), 124 (the scope was lost while the command ran),
  125 (not acquired or resumed, or `run` itself failed), 126 (cannot execute),
  127 (command not found) or 128 + N (ended by signal N).";

/// Hold a scope while a command runs.
///
/// `run` acquires the scope, starts the command, renews the lease, and releases the scope when the
/// command has ended. If the scope is lost, `run` stops the command.
#[derive(Debug, clap::Args)]
#[command(override_usage = USAGE, after_long_help = DETAILS)]
pub(crate) struct RunArgs {
    /// The scope, such as reports/research-note.
    #[arg(required_unless_present_any = ["resume", "any"], conflicts_with = "any")]
    pub(super) scope: Option<Scope>,
    #[command(flatten)]
    pub(super) flags: AcquireFlags,
    /// The name under which the scope is held. Default: HOST:PID, or PRINCIPAL/HOST:PID if the cluster
    /// has permissions. Required with --open-id. With --resume, the holder stays by default.
    #[arg(long)]
    pub(super) holder: Option<Holder>,
    /// The session's TTL: from 1s to 24h. Default: 10s. With 6s or more, the command survives a crash of
    /// the leader.
    #[arg(long, value_parser = ttl)]
    pub(super) ttl: Option<Duration>,
    /// How long the command has between TERM and KILL. Default: 10s, and no limit after your own TERM.
    /// If the lease is not renewed, the command has at most a quarter of the TTL. Once the scope is
    /// lost, it has at most 1s.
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
    #[arg(value_name = "UUID", conflicts_with = "any")]
    pub(super) open_id: Option<OpenId>,
    /// If the command succeeds, leave the scope held, and write the grant's handle to FILE for later
    /// steps. Each run of a pipeline needs its own FILE. Needs --ttl, which is the longest pause between
    /// two steps.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["stall_limit", "open_id"])]
    pub(super) detach: Option<PathBuf>,
    /// Run the command under the grant whose handle is in FILE, and leave the scope held. If that
    /// grant is lost, the command is not started. Needs --step.
    #[arg(long, value_name = "FILE", conflicts_with_all = [
        "scope", "any", "wait", "lock_delay", "signatures", "audience", "ttl",
        "stall_limit", "open_id", "detach",
    ])]
    pub(super) resume: Option<PathBuf>,
    /// The position of the resumed step in its pipeline, from 1. The step gets a new epoch, which
    /// ends all lower steps and its own earlier attempts. A lower step is refused.
    #[arg(
        long,
        requires = "resume",
        conflicts_with_all = ["scope", "any"],
        group = "attempted",
        value_name = "NUMBER"
    )]
    step: Option<StepNumber>,
    /// Let the steps from this position on run beside this one, under the same epoch.
    #[arg(
        long,
        requires = "step",
        conflicts_with_all = ["scope", "any"],
        value_name = "NUMBER"
    )]
    beside_from: Option<StepNumber>,
    /// End these steps, although --beside-from covers them.
    #[arg(
        long,
        requires = "beside_from",
        conflicts_with_all = ["scope", "any"],
        value_delimiter = ',',
        value_name = "NUMBERS"
    )]
    given_up: Vec<StepNumber>,
    #[command(flatten)]
    pub(super) attempt: AttemptFlags,
    /// The command and its arguments. No shell is involved.
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

impl RunArgs {
    pub(super) fn ttl(&self) -> Duration {
        self.ttl.unwrap_or(TTL_DEFAULT)
    }

    /// The step that `--resume` begins.
    pub(super) fn step(&self) -> CliResult<Step> {
        let number = self.step.ok_or_else(|| {
            CliError::usage(
                "--resume needs --step, so that a stuck step is fenced",
                "give each step a higher --step than the one before it, and no --task; build no \
                 intent from $EPOCH (upgrade step \"Number the steps of a run\" in the changelog \
                 of 0.3.0)",
            )
        })?;
        let step = Step::new(number)
            .attempt(self.attempt.number())
            .beside_from(self.beside_from)
            .given_up(self.given_up.iter().copied())
            .holder(self.holder.clone());
        Ok(match &self.flags.metadata {
            Some(metadata) => step.metadata(metadata),
            None => step,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::CtlCommand;
    use crate::testing::parse;

    #[test]
    fn holder_ttl_and_the_duration_of_a_wait_are_optional() {
        let day = Some(86_400);
        for (flags, scope, wait_s) in [
            ("jobs/7", "jobs/7", None),
            ("jobs/7 --wait", "jobs/7", day),
            ("--wait --json jobs/7", "jobs/7", day),
            ("--wait 10s jobs/7", "jobs/7", Some(10)),
            ("jobs/7 --wait 10s", "jobs/7", Some(10)),
            ("--wait=10s jobs/7", "jobs/7", Some(10)),
            ("--wait forever jobs/7", "jobs/7", Some(u64::MAX)),
            ("--wait 10s 5s", "5s", Some(10)),
        ] {
            let args = parse(&format!("run {flags} -- cmd --wait jobs/7")).unwrap();
            let CtlCommand::Run(run) = args.command else {
                panic!("not run")
            };
            assert_eq!(run.scope, scope.parse().ok(), "{flags}");
            assert_eq!(run.flags.wait.map(|wait| wait.as_secs()), wait_s, "{flags}");
            assert_eq!(run.command, ["cmd", "--wait", "jobs/7"], "{flags}");
            assert_eq!((run.ttl(), run.holder), (Duration::from_secs(10), None));
        }
    }
}
