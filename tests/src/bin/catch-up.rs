//! Measures how long a restarted follower takes to catch up, by the log or by a snapshot, also when
//! the leader is killed meanwhile. Starts its own cluster, from `EPOCHD_BIN` if that is set.
//!
//! `scripts/bench --of catch-up` runs it over a slow network.

use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use epoch_tests::clock::{boot, since};
use epoch_tests::cluster::Cluster;
use epoch_tests::scale::{self, HoldPlan};

#[derive(Debug, Parser)]
struct CatchUpArguments {
    /// Scopes acquired while the follower is down.
    #[arg(long, default_value_t = 600_000)]
    scopes: u64,
    /// Length of each scope's record of random bytes; 0 writes no record.
    #[arg(long, default_value_t = 0)]
    record_bytes: usize,
    /// Bytes of log between snapshots. If the log grows by less, the follower catches up by the log.
    #[arg(long, default_value_t = 16 << 20)]
    snapshot_log_bytes: u64,
    /// Kill the leader once it has begun to send the follower a snapshot.
    #[arg(long)]
    kill: bool,
}

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const RECEIVING: &str = "receiving a snapshot";

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = CatchUpArguments::parse();
    let bytes = arguments.snapshot_log_bytes.to_string();
    let mut cluster = Cluster::start_with(&["--snapshot-log-bytes", &bytes]).await?;
    let [leader, behind, other] = cluster.roles().await?;
    let stopped_at = cluster.applied(behind).await?;
    cluster.kill(behind)?;
    let client = cluster.library_client()?;
    let plan = HoldPlan {
        sessions: 1_000,
        scopes: arguments.scopes,
        bytes: 64,
        record_bytes: arguments.record_bytes,
        clients: 256,
        prefix: "held".to_owned(),
    };
    scale::hold(&client, plan).await?;
    let last = cluster.applied(leader).await?;
    if arguments.kill {
        for id in [leader, other] {
            let megabytes = cluster.purge_log(id).await? / 1_000_000;
            println!("node {id}: a snapshot of {megabytes} MB");
        }
    }
    println!("node {behind} is at {stopped_at}, the others at {last}");

    let start = boot();
    cluster.start_node(behind)?;
    if arguments.kill {
        logged(&cluster, behind, RECEIVING, 1).await?;
        println!("first snapshot begun after {:?}", since(start));
        let killed = boot();
        cluster.kill(leader)?;
        let granted = tokio::spawn(async move {
            let session = scale::open(&client, "late").await?;
            scale::acquire(&client, "late", &session, 1).await?;
            anyhow::Ok(since(killed))
        });
        for (id, message, times) in [
            (other, "leading", 1),
            (behind, RECEIVING, 2),
            (behind, "snapshot received", 1),
            (behind, "snapshot installed", 1),
        ] {
            logged(&cluster, id, message, times).await?;
            println!("{:?} after the kill: {message}", since(killed));
        }
        println!("{:?} after the kill: first grant", granted.await??);
    } else {
        while cluster.applied(behind).await.unwrap_or(0) < last {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        println!("caught up after {:?}", since(start));
    }
    println!("snapshots begun: {}", cluster.log_count(behind, RECEIVING)?);
    cluster.unharmed()
}

/// Waits, without a bound, until a node has logged a message `times` times.
async fn logged(cluster: &Cluster, id: u64, message: &str, times: usize) -> Result<()> {
    while cluster.log_count(id, message)? < times {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
