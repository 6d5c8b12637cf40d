//! The list of drills. Each drill is a function that injects its faults, says what it expects, and
//! leaves the cluster healthy. The runner adds the clients and the checks that all drills share.

mod clocks;
mod disks;
mod large_session;
mod late_writer;
mod maintenance;
mod partitions;
mod processes;
mod queue_storm;
mod restart_command;
mod rollbacks;
mod root_key;
mod stuck_attempt;
mod stuck_leader;
mod wiped_disks;

use std::time::Duration;

use anyhow::Result;
use epoch_lab::RESOURCE_DRILL;
use futures::future::LocalBoxFuture;

use crate::launcher::postgres;

pub(crate) use self::rollbacks::download_backup;
use crate::own::{OwnCluster, Setup};
use crate::run::Run;
use crate::running::RunningCluster;
use crate::settings::Target;

type OnOwn = for<'a> fn(&'a mut Run, &'a mut OwnCluster) -> LocalBoxFuture<'a, Result<()>>;
type OnRunning = for<'a> fn(&'a mut Run, &'a RunningCluster) -> LocalBoxFuture<'a, Result<()>>;

/// One drill.
#[derive(Debug, Clone, Copy)]
pub struct Drill {
    /// The drill's name on the command line.
    pub name: &'static str,
    /// What the drill does, in one line.
    pub about: &'static str,
    pub(crate) own: Option<(Setup, OnOwn)>,
    pub(crate) running: Option<OnRunning>,
    /// The fewest voters that a running cluster needs in order to keep serving during the drill.
    pub(crate) voters_min: usize,
    pub(crate) needs: Needs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    Postgres,
    Gateway,
    PostgresAndGateway,
    RestartCommand,
    /// The commands of a user's resource. The drill is `probe.rs`.
    Resource,
}

const fn drill(name: &'static str, about: &'static str) -> Drill {
    Drill {
        name,
        about,
        own: None,
        running: None,
        voters_min: 1,
        needs: Needs::Nothing,
    }
}

/// A drill that runs only on a cluster that it starts itself.
macro_rules! own {
    ($name:literal, $setup:ident, $scenario:path, $about:literal) => {
        Drill {
            own: Some((Setup::$setup, |run, own| Box::pin($scenario(run, own)))),
            ..drill($name, $about)
        }
    };
}

/// A drill that needs only the API, and so runs on any cluster.
macro_rules! anywhere {
    ($name:literal, $scenario:path, $about:literal) => {
        Drill {
            own: Some((Setup::Plain, |run, _| Box::pin($scenario(run)))),
            running: Some(|run, _| Box::pin($scenario(run))),
            ..drill($name, $about)
        }
    };
}

/// Every drill.
#[rustfmt::skip]
pub const DRILLS: &[Drill] = &[
    own!("leader-kill", FrequentSnapshots, processes::leader_kill,
        "Kills the leader, twice"),
    own!("cluster-kill", FrequentSnapshots, processes::cluster_kill,
        "Kills two nodes, then all three"),
    own!("leader-pause", Plain, processes::leader_pause,
        "Pauses the leader for three TTLs"),
    own!("follower-pause", Plain, processes::follower_pause,
        "Pauses a follower for more than a TTL"),
    own!("partition-minority", Proxied, partitions::minority,
        "Cuts off the leader, then a follower"),
    own!("partition-one-way", Proxied, partitions::one_way,
        "Blocks the leader's links in one direction"),
    own!("partition-flapping", Proxied, partitions::flapping,
        "Cuts off random nodes for short times"),
    own!("far-regions", Proxied, partitions::far_regions,
        "Delays all links by 250 ms, kills the leader"),
    own!("stuck-leader", Proxied, stuck_leader::run,
        "Lets only the leader's small messages through"),
    own!("large-session", Plain, large_session::expires,
        "Lets a session with 300,000 scopes expire"),
    own!("full-disk", Plain, disks::full,
        "Makes the leader's writes fail"),
    own!("slow-disk", Plain, disks::slow,
        "Slows the leader's flushes"),
    own!("throttled-disks", Plain, disks::throttled,
        "Slows all flushes to 400 ms, then to 1.2 s"),
    own!("clock-jump", Plain, clocks::jump,
        "Sets the leader's clock years ahead, and back"),
    own!("rolled-back-node", QuickKeys, rollbacks::node,
        "Rolls back a follower's disk, kills the leader"),
    own!("rolled-back-cluster", Plain, rollbacks::cluster,
        "Rolls back all disks without notice"),
    own!("old-backup-twice", Plain, rollbacks::old_backup_twice,
        "Restores one old backup twice"),
    own!("rolling-restart", Plain, maintenance::rolling_restart,
        "Stops and starts each node in turn"),
    own!("member-replaced", QuickKeys, maintenance::member_replaced,
        "Replaces a dead leader by a new node"),
    own!("wiped-disks", Ticket, wiped_disks::run,
        "Wipes two disks in turn, replaces each in place"),
    own!("key-rotated", QuickKeys, maintenance::key_rotated,
        "Rotates all signing keys, kills the leader"),
    Drill { needs: Needs::PostgresAndGateway, ..own!("root-key-replaced", QuickKeys, root_key::replaced,
        "Replaces a kept, a lost and a leaked root key") },
    Drill { voters_min: 2, ..anywhere!("leader-transfer", maintenance::leader_transfer,
        "Moves the leadership to each voter and back") },
    Drill {
        running: Some(|run, cluster| Box::pin(restart_command::each_node(run, cluster))),
        voters_min: 3,
        needs: Needs::RestartCommand,
        ..drill("node-restart", "Restarts each node with your command")
    },
    anywhere!("late-writer-sqlite", late_writer::sqlite,
        "A replaced holder writes to SQLite"),
    Drill { needs: Needs::Postgres, ..anywhere!("late-writer-postgres", late_writer::postgres,
        "A replaced holder writes to PostgreSQL") },
    Drill { needs: Needs::Gateway, ..anywhere!("late-writer-gateway", late_writer::gateway,
        "A replaced holder mails through a gateway") },
    Drill {
        own: Some((Setup::Plain, |run, own| Box::pin(queue_storm::across_a_snapshot(run, own)))),
        running: Some(|run, _| Box::pin(queue_storm::plain(run))),
        ..drill("queue-storm", "200 clients wait for one scope; some die")
    },
    own!("stuck-attempt", Plain, stuck_attempt::run,
        "Retries replace a job that hangs but renews"),
    Drill { needs: Needs::Resource, ..drill(RESOURCE_DRILL,
        "Tests the fence of your own resource") },
];

impl Drill {
    /// The drill of this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        DRILLS.iter().find(|drill| drill.name == name)
    }

    /// Whether the drill can run on a cluster that it starts itself.
    pub fn runs_on_own(&self) -> bool {
        self.own.is_some() || self.needs_resource()
    }

    /// Whether the drill can run on a cluster that is in use.
    pub fn runs_on_running(&self) -> bool {
        self.running.is_some() || self.needs_resource()
    }

    /// Whether the drill needs `--restart-command` on a cluster that is in use.
    pub fn needs_restart_command(&self) -> bool {
        matches!(self.needs, Needs::RestartCommand)
    }

    /// Whether the drill judges a user's resource, and leaves the cluster undisturbed.
    pub fn needs_resource(&self) -> bool {
        matches!(self.needs, Needs::Resource)
    }

    /// Returns the lock delay for the lock that keeps other drills out. The delay is as long as
    /// this drill's faults can continue after its process has ended.
    pub(crate) fn lock_delay(&self) -> Duration {
        match self.needs_restart_command() {
            true => restart_command::OUTLASTS_DRILL,
            false => Duration::ZERO,
        }
    }

    /// Explains why the drill can run on no cluster that is in use. Returns `None` if it can.
    pub fn unfit_for_running(&self) -> Option<String> {
        let why = "it would harm a cluster that is in use, so it runs only without --cluster";
        (!self.runs_on_running()).then(|| why.to_owned())
    }

    /// Explains why the drill cannot run on `target`, and what would help. Returns `None` if the
    /// drill can run.
    pub fn unfit_for(&self, target: &Target) -> Option<String> {
        let why = match (target, self.needs) {
            (Target::Own(_), _) if !self.runs_on_own() => "it runs only with --cluster",
            (Target::Running(_), _) if !self.runs_on_running() => return self.unfit_for_running(),
            (Target::Running(cluster), Needs::RestartCommand)
                if cluster.restart_command.is_none() =>
            {
                "it needs --restart-command"
            }
            (_, Needs::Postgres | Needs::PostgresAndGateway) if !postgres::is_installed() => {
                "it starts a PostgreSQL of its own, and initdb was not found: install the \
                 postgresql package, or set EPOCHD_POSTGRES_BIN to the folder of its programs"
            }
            (_, Needs::Gateway | Needs::PostgresAndGateway)
                if target.gateway_program().is_none() =>
            {
                "it starts a gateway of its own, and epoch-gateway was not found: install it \
                 beside epochctl, or set EPOCH_GATEWAY_BIN to its path"
            }
            _ => return None,
        };
        Some(why.to_owned())
    }
}
