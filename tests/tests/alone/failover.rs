//! Nodes are killed under a heavy load of plain JSON and gRPC calls, most of which followers forward.
//! The drills do not reach those paths, because the client library calls the leader.

use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::load::Load;
use epoch_tests::setting::setting;
use epoch_tests::{clock, seed};
use rand::RngExt as _;

#[tokio::test(flavor = "multi_thread")]
async fn one_two_or_all_nodes_are_killed_under_load_and_no_promise_breaks() -> Result<()> {
    let end = clock::boot() + Duration::from_secs(setting("EPOCH_FAILOVER_SECONDS", 1)?);
    let mut random = seed::rng(u64::MAX)?;
    // The snapshot threshold is small, so that kills interrupt checkpoints, snapshots and purges.
    let mut cluster = Cluster::start_with(&["--snapshot-log-bytes", "65536"]).await?;
    let mut load = Load::start(&cluster, 64, 1_000).await?;
    for (round, victims) in [1, 2, 3].into_iter().cycle().enumerate() {
        if round >= 3 && clock::boot() > end {
            break;
        }
        load.wait_for_grants(random.random_range(200..800)).await?;
        let nodes = cluster.roles().await?;
        let before = cluster.leadership(nodes[0]).await?;
        for id in &nodes[..victims] {
            cluster.kill(*id)?;
        }
        // A leader that restarts at once may win the next election itself.
        if victims == 1 && random.random() {
            cluster.leader().await?;
        }
        cluster.start_all().await?;
        ensure!(cluster.leadership(cluster.leader().await?).await? > before);
    }
    load.wait_for_grants(200).await?;
    load.finish(&cluster).await?;
    cluster.check_leaderships()?;
    cluster.stop_and_compare().await
}
