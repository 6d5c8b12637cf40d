//! This file tests that the status follows the disks of a cluster that nobody writes to.

use anyhow::Result;
use epoch_proto::health::FLUSH_HANGS_MS;
use epoch_tests::cluster::{Cluster, array};
use epoch_tests::eventually;
use serde_json::{Value, json};

async fn finds(cluster: &Cluster, node: u64, kind: &str) -> Result<bool> {
    let status = cluster.client(node)?.cluster().await?;
    let findings = array(&status["health"], "findings")?;
    Ok(findings.iter().any(|finding| finding["kind"] == kind))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_slow_disk_and_its_recovery_show_and_a_hung_one_loses_the_lead() -> Result<()> {
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    cluster.start_all().await?;
    cluster.agreed().await?;
    let [observer, slow, _] = cluster.roles().await?;
    cluster.slow_disk(slow, 1_200)?;
    eventually!(finds(&cluster, observer, "disk_slow").await?);
    cluster.slow_disk(slow, 0)?;
    eventually!(!finds(&cluster, observer, "disk_slow").await?);

    let [hung, other, _] = cluster.roles().await?;
    cluster.slow_disk(hung, 3_600_000)?;
    eventually!(cluster.metric(hung, "epochd_is_leader").await? == 0);
    eventually!(cluster.client(other)?.open("worker", "1m").await.is_ok());
    eventually!(finds(&cluster, other, "disk_slow").await?);
    cluster.kill(hung)?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn sessions_are_renewed_while_all_disks_hang() -> Result<()> {
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    cluster.start_all().await?;
    let session = cluster.leader_client().await?.open("worker", "1h").await?;
    cluster.agreed().await?;
    let [leader, followers @ ..] = cluster.roles().await?;
    // Make the leader's disk probe hang first, so that the leader is the first to count as hung.
    cluster.slow_disk(leader, 3_600_000)?;
    eventually!(finds(&cluster, leader, "disk_slow").await?);
    for follower in followers {
        cluster.slow_disk(follower, 3_600_000)?;
    }
    let client = cluster.client(leader)?;
    let hangs = |node: &Value| node["flush_us"].as_u64() >= Some(FLUSH_HANGS_MS * 1_000);
    eventually!(array(&client.cluster().await?, "nodes")?.iter().all(hangs));
    assert!(finds(&cluster, leader, "disk_hangs").await?);
    let path = format!("/v1/sessions/{session}/keepalive");
    client.post(&path, &json!({})).await?.ok()?;
    for node in cluster.ids() {
        cluster.kill(node)?;
    }
    cluster.unharmed()
}
