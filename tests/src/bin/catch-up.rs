//! Measures how a follower that was away catches up, by the log or by a snapshot, and what that costs
//! when the leader is killed meanwhile. Starts a cluster of its own, with `EPOCHD_BIN` if set.
//!
//! `scripts/slow-network` runs it over a slow network.

#![expect(clippy::print_stdout, reason = "the command's data")]

use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::purge::purge_log;
use epoch_tests::{clock, scale};

#[derive(Debug, Parser)]
struct Arguments {
    /// Scopes taken while the follower is away.
    #[arg(long, default_value_t = 600_000)]
    scopes: u64,
    /// Length of each scope's record, of random bytes; none by default.
    #[arg(long, default_value_t = 0)]
    record_bytes: usize,
    /// Bytes of log after which a snapshot is made. Above what the log grows by, the follower
    /// catches up by the log.
    #[arg(long, default_value_t = 16 << 20)]
    snapshot_log_bytes: u64,
    /// Kills the leader once it has begun to send the follower a snapshot.
    #[arg(long)]
    kill: bool,
}

const LOOK_EVERY: Duration = Duration::from_millis(10);

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let bytes = arguments.snapshot_log_bytes.to_string();
    let mut cluster = Cluster::start_with(&["--snapshot-log-bytes", &bytes]).await?;
    let leader = cluster.leader().await?;
    let [behind, other] = cluster.all_but(leader)[..] else {
        anyhow::bail!("not three nodes");
    };
    let has = number(&cluster.client(behind)?.cluster().await?, "applied")?;
    cluster.kill(behind)?;
    let client = scale::client(&cluster.endpoints())?;
    let lengths = (64, arguments.record_bytes);
    scale::hold(&client, "held", (1_000, arguments.scopes), lengths, 256).await?;
    let applied = number(&cluster.client(leader)?.cluster().await?, "applied")?;
    if arguments.kill {
        for id in [leader, other] {
            let bytes = purge_log(&cluster, id).await?;
            println!("node {id}: a snapshot of {} MB", bytes / 1_000_000);
        }
    }
    println!("node {behind} is at {has}, the others at {applied}");

    let mut begun = clock::boot_ns();
    let since = |begun: u64| Duration::from_nanos(clock::boot_ns() - begun);
    cluster.start_node(behind)?;
    if arguments.kill {
        says(&cluster, behind, "receiving a snapshot", 1).await?;
        println!(
            "first snapshot begun after {:?}; killing the leader",
            since(begun)
        );
        begun = clock::boot_ns();
        cluster.kill(leader)?;
        let granted = tokio::spawn(async move {
            let session = scale::open(&client, "late").await?;
            scale::acquire(&client, "late", &session, 1).await?;
            anyhow::Ok(clock::boot_ns())
        });
        says(&cluster, other, "leading", 1).await?;
        println!("new leader after {:?}", since(begun));
        says(&cluster, behind, "receiving a snapshot", 2).await?;
        println!("its snapshot begun after {:?}", since(begun));
        says(&cluster, behind, "snapshot received", 1).await?;
        println!("received after {:?}", since(begun));
        says(&cluster, behind, "snapshot installed", 1).await?;
        println!("installed after {:?}", since(begun));
        let granted = Duration::from_nanos(granted.await?? - begun);
        println!("first grant after {granted:?}");
    } else {
        loop {
            let at = cluster.client(behind)?.cluster().await;
            if at.is_ok_and(|at| number(&at, "applied").is_ok_and(|at| at >= applied)) {
                break;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        println!("caught up after {:?}", since(begun));
    }
    let begun_often = count(&cluster, behind, "receiving a snapshot")?;
    println!("snapshots begun: {begun_often}");
    cluster.unharmed()
}

fn count(cluster: &Cluster, id: u64, message: &str) -> Result<usize> {
    let log = cluster.log(id)?;
    Ok(log.iter().filter(|line| line.message() == message).count())
}

/// Waits until a node has logged a message so often.
async fn says(cluster: &Cluster, id: u64, message: &str, times: usize) -> Result<()> {
    while count(cluster, id, message)? < times {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}
