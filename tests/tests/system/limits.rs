//! Tests each count in limits.md. The cluster is filled to the limit, everything ends at once, the
//! leader changes, and every node restarts. Until that restart, bystanders with a TTL of 3 s must
//! keep their grants, and the only elections are those that the test orders.

mod access;
mod calls;
mod raw_streams;
mod state;

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, ErrorKind};
use epoch_core::Reason;
use epoch_tests::cluster::{Cluster, LeaderChange};
use epoch_tests::command_line::epochctl;
use epoch_tests::{clock, eventually};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::process::Child;

/// The number of bystanders. Each has one session and one grant.
const BYSTANDERS: u64 = 3;
/// The time limit for work that grows with the state.
const PATIENCE: Duration = Duration::from_mins(30);

/// Calls `call` with each number below `count`, `at_once` at a time.
pub(crate) async fn for_each<T>(
    count: u64,
    at_once: usize,
    call: impl AsyncFn(u64) -> Result<T>,
) -> Result<()> {
    let call = async |number| {
        call(number)
            .await
            .map(drop)
            .with_context(|| format!("call {number}"))
    };
    stream::iter(0..count)
        .map(Ok)
        .try_for_each_concurrent(at_once, call)
        .await
}

/// Checks that the cluster has refused a call because of a limit.
fn is_over_limit<T>(result: Result<T>) -> Result<()> {
    let error = result.err().context("one more was accepted")?;
    let kind = error
        .downcast_ref::<epoch_client::Error>()
        .map(epoch_client::Error::kind);
    ensure!(
        matches!(kind, Some(ErrorKind::Refused(reason)) if reason.as_str().contains("LIMIT") || reason == Reason::QueueFull),
        error
    );
    Ok(())
}

struct Rig {
    cluster: Cluster,
    client: Client,
    /// The bystanders, each an `epochctl run` process.
    bystanders: Vec<Child>,
    /// The term and the leader since the last election that the test has ordered.
    leadership: (u64, u64),
    begun: Duration,
}

impl Rig {
    async fn start() -> Result<Self> {
        let mut cluster = Cluster::init()?;
        cluster.make_bendable()?;
        Self::on(cluster.started().await?, &[]).await
    }

    /// Starts the bystanders on `cluster`, with `flags` as their extra flags.
    async fn on(cluster: Cluster, flags: &[&str]) -> Result<Self> {
        let leader = cluster.leader().await?;
        let start = |number| {
            let run = format!("run bystander/{number} --holder ops --ttl 3s");
            let mut command = epochctl(&cluster.endpoints(), run.split(' '))?;
            let said = fs::File::create(cluster.path().join(format!("bystander{number}.log")))?;
            command.args(flags).args(["--", "sleep", "1d"]).stderr(said);
            anyhow::Ok(command.kill_on_drop(true).spawn()?)
        };
        let bystanders = (0..BYSTANDERS).map(start).collect::<Result<_>>()?;
        eventually!(cluster.metric(leader, "epochd_grants_held").await? == BYSTANDERS);
        Ok(Self {
            client: cluster.library_client()?,
            leadership: cluster.leadership(leader).await?,
            cluster,
            bystanders,
            begun: clock::boot(),
        })
    }

    fn leader(&self) -> u64 {
        self.leadership.1
    }

    async fn check_undisturbed(&mut self) -> Result<()> {
        self.cluster.check_alive()?;
        for (number, job) in self.bystanders.iter_mut().enumerate() {
            let log = self.cluster.path().join(format!("bystander{number}.log"));
            ensure!(
                job.try_wait()?.is_none(),
                "a bystander has ended: {}",
                fs::read_to_string(log)?
            );
        }
        let now = self.cluster.leadership(self.leader()).await?;
        ensure!(
            now == self.leadership,
            "an election: {:?} became {now:?}",
            self.leadership
        );
        Ok(())
    }

    /// Ends a step, and prints its figures.
    async fn passed(&mut self, step: &str) -> Result<()> {
        let megabytes = self.cluster.resident_bytes(self.leader())? >> 20;
        println!(
            "{:5} s, leader {megabytes:5} MiB: {step}",
            clock::since(self.begun).as_secs()
        );
        self.check_undisturbed()
            .await
            .with_context(|| step.to_owned())
    }

    /// Waits until the leader's gauge has this value.
    async fn until(&mut self, gauge: &str, value: u64) -> Result<()> {
        let waiting = async {
            while self.cluster.metric(self.leader(), gauge).await? != value {
                self.check_undisturbed().await?;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            anyhow::Ok(())
        };
        let waited = tokio::time::timeout(PATIENCE, waiting).await;
        waited?.with_context(|| format!("waiting until {gauge} is {value}"))
    }

    async fn change_leader(&mut self) -> Result<()> {
        self.check_undisturbed().await?;
        let leader = self.cluster.change_leader(LeaderChange::Transfer).await?;
        let (term, _) = self.leadership;
        self.leadership = (term + 1, leader);
        self.passed("the leader has changed").await
    }

    /// Runs the last steps of every test: a leader change and a restart of all nodes.
    async fn change_leader_and_restart(mut self) -> Result<()> {
        self.change_leader().await?;
        // Let one TTL pass, by waiting for a new session to expire. A bystander whose keepalives
        // had stopped would notice within that time.
        self.cluster
            .client(self.leader())?
            .open("ops", "3s")
            .await?;
        let expired = self
            .cluster
            .metric(self.leader(), "epochd_sessions_expired_total")
            .await?;
        eventually!(
            self.cluster
                .metric(self.leader(), "epochd_sessions_expired_total")
                .await?
                > expired
        );
        self.passed("a TTL has passed").await?;
        self.bystanders.clear();
        self.cluster.kill_all()?;
        for id in self.cluster.ids() {
            self.cluster.start_node(id)?;
        }
        let restarted = clock::boot();
        while let Err(error) = self.cluster.all_ready().await {
            self.cluster.check_alive()?;
            ensure!(clock::since(restarted) < PATIENCE, error);
        }
        let node = self.cluster.leader_client().await?;
        let session = node.open("ops", "1m").await?;
        eventually!(node.acquire("bystander/0", &session, 1).await?.status == 200);
        println!(
            "it serves {} s after the restart",
            clock::since(restarted).as_secs()
        );
        self.cluster.unharmed()
    }
}
