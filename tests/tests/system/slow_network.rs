//! This file tests that a follower can catch up from far behind over a slow network.

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, array};
use epoch_tests::eventually;
use epoch_tests::grants::JsonGrant;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::scale::{self, HoldPlan};

/// At this rate a snapshot takes about 4 s, and one append takes longer than an election time-out.
const SLOWLY: Pass = Pass::Slowly(400_000);
const RECEIVING: &str = "receiving a snapshot";

/// Starts a cluster with a stopped follower that has missed 1.6 MB of random records. Returns the
/// cluster, the proxies and that follower's id.
async fn one_behind() -> Result<(Cluster, Proxies, u64)> {
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install_between(&mut cluster)?;
    cluster.start_all().await?;
    let [_, behind, _] = cluster.roles().await?;
    cluster.kill(behind)?;
    let plan = HoldPlan {
        sessions: 1,
        scopes: 400,
        bytes: 32,
        record_bytes: 4_096,
        clients: 64,
        prefix: "held".to_owned(),
    };
    scale::hold(&cluster.library_client()?, plan).await?;
    Ok((cluster, proxies, behind))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_new_leader_keeps_leading_through_a_long_snapshot_and_resumes_it() -> Result<()> {
    let (mut cluster, proxies, behind) = one_behind().await?;
    for id in cluster.all_but(behind) {
        cluster.purge_log(id).await?;
    }
    proxies.pass(SLOWLY);
    cluster.start_node(behind)?;
    eventually!(cluster.log_count(behind, RECEIVING)? == 1);
    let old = cluster.leader().await?;
    cluster.kill(old)?;
    eventually!(cluster.log_count(behind, RECEIVING)? == 2);
    proxies.cut();
    // The remaining two nodes are a quorum only once the snapshot has arrived.
    JsonGrant::acquire(&cluster.leader_client().await?, "late").await?;
    eventually!(cluster.log_count(behind, "snapshot installed")? == 1);
    ensure!(cluster.log_count(behind, RECEIVING)? == 2, "it restarted");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_follower_without_progress_is_named_and_catches_up_by_slow_appends() -> Result<()> {
    let (mut cluster, proxies, behind) = one_behind().await?;
    let leader = cluster.leader().await?;
    let last = cluster.applied(leader).await?;
    // At this rate heartbeats get through, but an append takes so long that the follower counts as
    // stalled first.
    proxies.pass(Pass::Slowly(40_000));
    cluster.start_node(behind)?;
    let is_stalled = async |asked| {
        let status = cluster.client(asked)?.cluster().await?;
        let mut nodes = array(&status, "nodes")?.iter();
        anyhow::Ok(nodes.any(|node| node["id"] == behind && node["stalled"] == true))
    };
    eventually!(is_stalled(leader).await? && is_stalled(behind).await?);
    eventually!(cluster.metric(leader, "epochd_followers_stalled").await? == 1);
    eventually!(cluster.log_line(leader, "no progress")?["follower"] == behind);
    proxies.pass(SLOWLY);
    eventually!(cluster.applied(behind).await? >= last && !is_stalled(leader).await?);
    cluster.unharmed()
}
