//! These tests do a rolling restart under load and over slow links, and wait only for `/readyz`
//! between nodes. Each test prints the longest gap between two grants.

use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_client::Client;
use epoch_tests::binaries::binary;
use epoch_tests::cluster::Cluster;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::{clock, scale, wait};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::{of_the_release, write_megabytes};

const TEN_MBIT: Pass = Pass::Slowly(1_250_000);
const WORKERS: usize = 8;
/// Together the workers ask for 400 grants a second.
const WORKER_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CatchUpBy {
    Log,
    Snapshot,
}

#[derive(Debug, Default)]
struct Grants {
    count: u64,
    last: Option<Duration>,
    longest_gap: Duration,
}

impl Grants {
    fn record(&mut self) {
        let gap = self.last.replace(clock::boot()).map(clock::since);
        self.longest_gap = self.longest_gap.max(gap.unwrap_or_default());
        self.count += 1;
    }
}

/// Acquires and releases a scope until nobody watches `grants`.
async fn work(client: Client, scope: String, grants: watch::Sender<Grants>) -> Result<()> {
    let session = scale::open(&client, "worker").await?;
    let mut pace = tokio::time::interval(WORKER_INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for request_id in (1..).take_while(|_| !grants.is_closed()) {
        pace.tick().await;
        let epoch = scale::acquire(&client, &scope, &session, request_id).await?;
        grants.send_modify(Grants::record);
        scale::release(&client, &scope, &session, epoch).await?;
    }
    Ok(())
}

async fn wait_for_more(grants: &mut watch::Receiver<Grants>) -> Result<()> {
    let wanted = grants.borrow().count + 100;
    wait::bounded("grants go on", grants.wait_for(|now| now.count >= wanted)).await??;
    Ok(())
}

/// Restarts all nodes with this version: first a node that has missed 20 MB, then the leader. Each
/// node must have caught up on its missed entries when it becomes ready.
async fn roll(mut cluster: Cluster, by: CatchUpBy) -> Result<()> {
    let proxies = Proxies::install_between(&mut cluster)?;
    cluster.start_all().await?;
    cluster.agreed().await?;
    let [leader, behind, other] = cluster.roles().await?;
    cluster.terminate(behind).await?;
    let mut missed = write_megabytes(&cluster, 20).await?;
    if by == CatchUpBy::Snapshot {
        cluster.purge_log(leader).await?;
    }
    proxies.pass(TEN_MBIT);
    let (granted, mut grants) = watch::channel(Grants::default());
    let mut workers = JoinSet::new();
    for number in 0..WORKERS {
        workers.spawn(work(
            cluster.library_client()?,
            format!("work/{number}"),
            granted.clone(),
        ));
    }
    wait_for_more(&mut grants).await?;

    cluster.epochd = binary("epochd")?;
    for id in [behind, leader, other] {
        if id != behind {
            missed = cluster.applied(id).await?;
            ensure!(cluster.terminate(id).await?.success());
        }
        let started = clock::boot();
        cluster.start_node(id)?;
        cluster.ready(id).await?;
        println!("node {id} is ready after {:.1?}", clock::since(started));
        let applied = cluster.applied(id).await?;
        ensure!(
            applied >= missed,
            "node {id} is ready at {applied} of {missed}"
        );
    }
    wait_for_more(&mut grants).await?;
    println!(
        "by {by:?}: the longest gap in grants is {:.0?}",
        grants.borrow().longest_gap
    );
    drop(grants);
    wait::all(workers).await?;
    let has_installed = cluster.log_count(behind, "snapshot installed")? > 0;
    assert_eq!(has_installed, by == CatchUpBy::Snapshot);
    cluster.unharmed()
}

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn a_restart_waits_for_the_log_or_the_snapshot() -> Result<()> {
        for by in [CatchUpBy::Log, CatchUpBy::Snapshot] {
            roll(Cluster::init()?, by).await?;
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds and tools (last-release): run scripts/test long"]
    async fn an_upgrade_waits_for_the_log_or_the_snapshot() -> Result<()> {
        for by in [CatchUpBy::Log, CatchUpBy::Snapshot] {
            roll(of_the_release(3)?, by).await?;
        }
        Ok(())
    }
}
