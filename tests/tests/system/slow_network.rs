//! Followers that have much to catch up with, over a slow network.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::purge::purge_log;
use epoch_tests::{scale, wait};

/// A connection carries so many bytes a second: less than a follower that waits for its leader, or a
/// leader for its followers, would have the patience for.
const SLOWLY: Pass = Pass::Slowly(400_000);
/// Of random bytes, so that a snapshot of them takes about 4 s.
const SCOPES: u64 = 400;
const RECORD_BYTES: usize = 4_096;

/// A cluster of which one node was away while the scopes were taken, and that node.
async fn one_behind() -> Result<(Cluster, Proxies, u64)> {
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install_between(&mut cluster).await?;
    for id in cluster.ids() {
        cluster.start_node(id)?;
    }
    cluster.all_ready().await?;
    let behind = cluster.all_but(cluster.leader().await?)[0];
    cluster.kill(behind)?;
    let client = scale::client(&cluster.endpoints())?;
    scale::hold(&client, "held", (1, SCOPES), (32, RECORD_BYTES), 64).await?;
    Ok((cluster, proxies, behind))
}

/// The same; it needs a snapshot, whoever leads.
async fn one_that_needs_a_snapshot() -> Result<(Cluster, Proxies, u64)> {
    let (cluster, proxies, behind) = one_behind().await?;
    for id in cluster.all_but(behind) {
        purge_log(&cluster, id).await?;
    }
    Ok((cluster, proxies, behind))
}

async fn applied(cluster: &Cluster, id: u64) -> Result<u64> {
    number(&cluster.client(id)?.cluster().await?, "applied")
}

async fn says(cluster: &Cluster, id: u64, message: &str, times: usize) -> Result<()> {
    wait::until(message, async || {
        let log = cluster.log(id)?;
        let said = log.iter().filter(|line| line.message() == message).count();
        ensure!(said == times, "said {said} times, not {times}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_leads_on_while_it_sends_a_follower_a_long_snapshot() -> Result<()> {
    let (mut cluster, proxies, behind) = one_that_needs_a_snapshot().await?;
    proxies.pass(SLOWLY);
    cluster.start_node(behind)?;
    says(&cluster, behind, "receiving a snapshot", 1).await?;
    let leader = cluster.leader().await?;
    cluster.kill(leader)?;
    // The two that are left are a quorum only once the snapshot has arrived.
    let client = scale::client(&cluster.endpoints())?;
    let session = scale::open(&client, "late").await?;
    scale::acquire(&client, "late", &session, 1).await?;
    says(&cluster, behind, "receiving a snapshot", 2).await?;
    says(&cluster, behind, "snapshot installed", 1).await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_that_is_cut_off_continues() -> Result<()> {
    let (mut cluster, proxies, behind) = one_that_needs_a_snapshot().await?;
    proxies.pass(SLOWLY);
    cluster.start_node(behind)?;
    says(&cluster, behind, "receiving a snapshot", 1).await?;
    proxies.cut();
    says(&cluster, behind, "snapshot installed", 1).await?;
    says(&cluster, behind, "receiving a snapshot", 1).await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_takes_in_entries_that_are_longer_on_their_way_than_a_heartbeat() -> Result<()> {
    let (mut cluster, proxies, behind) = one_behind().await?;
    let last = applied(&cluster, cluster.leader().await?).await?;
    proxies.pass(SLOWLY);
    cluster.start_node(behind)?;
    wait::until("the follower has caught up", async || {
        let applied = applied(&cluster, behind).await?;
        ensure!(applied >= last, "it is at {applied} of {last}");
        Ok(())
    })
    .await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_makes_no_progress_is_named() -> Result<()> {
    let (mut cluster, proxies, behind) = one_behind().await?;
    let leader = cluster.leader().await?;
    // Heartbeats come through, entries do not within the time that the test has.
    proxies.pass(Pass::Slowly(40_000));
    cluster.start_node(behind)?;
    let state = async |id| {
        let status = cluster.client(id)?.cluster().await?;
        let nodes = status["nodes"].as_array().context("no nodes")?;
        let node = nodes.iter().find(|node| node["id"] == behind);
        Ok::<_, anyhow::Error>(node.context("not named")?["stalled"] == true)
    };
    for id in [leader, behind] {
        wait::until("status names it", async || {
            ensure!(state(id).await?, "it is not stalled");
            Ok(())
        })
        .await?;
    }
    wait::until("the leader's metrics and log name it", async || {
        let stalled = cluster.metric(leader, "epochd_followers_stalled").await?;
        ensure!(stalled == 1, "{stalled} followers are stalled");
        let is_logged = cluster.log(leader)?.iter().any(|line| {
            line.message().contains("no progress") && line.number("follower") == Some(behind)
        });
        ensure!(is_logged, "the log does not name it");
        Ok(())
    })
    .await?;
    proxies.pass(Pass::All);
    wait::until("it catches up", async || {
        ensure!(!state(leader).await?, "it is stalled");
        Ok(())
    })
    .await?;
    cluster.unharmed()
}
