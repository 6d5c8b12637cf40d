//! Nodes that come, go and are replaced, under load, and disks that were rolled back.

use anyhow::{Context as _, Result, ensure};
use epoch_lab::History;
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::command_line::run_epochctl;
use epoch_tests::folder;
use epoch_tests::load::{Load, Running};
use epoch_tests::wait;

const LOAD: Load = Load {
    clients: 4,
    scopes: 100,
    seed: 11,
};

async fn epochctl(cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    let ran = run_epochctl(&cluster.endpoints(), arguments).await?;
    ensure!(ran.code == Some(0), "{arguments:?}: {ran:?}");
    Ok(())
}

/// What `epochctl` answers in JSON.
async fn said(cluster: &Cluster, arguments: &[&str]) -> Result<serde_json::Value> {
    let arguments = [&["-o", "json"], arguments].concat();
    let ran = run_epochctl(&cluster.endpoints(), &arguments).await?;
    ensure!(ran.code == Some(0), "{arguments:?}: {ran:?}");
    Ok(serde_json::from_str(&ran.stdout)?)
}

/// Gives a node its vote, once it has caught up.
async fn promote(cluster: &Cluster, id: u64) -> Result<()> {
    let id = id.to_string();
    wait::until("the new node can vote", async || {
        epochctl(cluster, &["member", "promote", &id]).await
    })
    .await
}

/// The members, as the leader lists them.
async fn members(cluster: &Cluster, leader: u64) -> Result<Vec<serde_json::Value>> {
    let listed = cluster
        .client(leader)?
        .get("/v1/members", &[])
        .await?
        .ok()?;
    Ok(listed["members"].as_array().cloned().unwrap_or_default())
}

async fn applied(cluster: &Cluster) -> Result<u64> {
    let client = cluster.client(cluster.leader().await?)?;
    number(&client.cluster().await?, "applied")
}

/// Until the load has come so much further.
async fn goes_on(cluster: &Cluster) -> Result<()> {
    let before = applied(cluster).await?;
    wait::until("the load goes on", async || {
        ensure!(applied(cluster).await? > before + 100, "not yet");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_become_five_and_three_again_under_load() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let first = cluster.ids();
    let load = Running::start(&cluster, LOAD).await?;
    for _ in 0..2 {
        let id = cluster.join().await?;
        cluster.start_node(id)?;
        promote(&cluster, id).await?;
        goes_on(&cluster).await?;
    }
    ensure!(cluster.ids() == [1, 2, 3, 4, 5], "{:?}", cluster.ids());
    // The leader goes last, so that what was agreed with the old ones is in use for long.
    let leader = cluster.leader().await?;
    let mut leaving: Vec<u64> = first.into_iter().filter(|id| *id != leader).collect();
    if !leaving.contains(&leader) {
        leaving.push(leader);
    }
    for id in leaving.into_iter().take(2) {
        epochctl(&cluster, &["member", "remove", &id.to_string()]).await?;
        goes_on(&cluster).await?;
    }
    let history = load.stop().await?;
    history.check()?;
    println!("from 3 to 5 to 3 nodes: {}", history.summary());
    let members = members(&cluster, leader).await?;
    let stay: Vec<_> = members
        .iter()
        .filter_map(|its| its["id"].as_u64())
        .collect();
    ensure!(stay.len() == 3 && stay.contains(&leader), "{stay:?}");
    for id in cluster.ids() {
        if !stay.contains(&id) {
            cluster.forget(id).await?;
        }
    }
    cluster.unharmed()?;
    cluster.stop_and_compare().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn all_disks_are_rolled_back_and_no_epoch_comes_again() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut history = History::default();
    let load = Running::start(&cluster, LOAD).await?;
    goes_on(&cluster).await?;
    history.append(load.stop().await?);
    let session = said(
        &cluster,
        &["session", "open", "--holder", "h", "--ttl", "10m"],
    )
    .await?;
    let session = text(&session, "session_id")?;
    let acquire = ["acquire", "witness", "--reissue", "--session", session];
    said(&cluster, &acquire).await?;
    // Copies of one moment: of two moments, the nodes would find each other's loss.
    for id in cluster.ids() {
        cluster.kill(id)?;
    }
    for id in cluster.ids() {
        let copy = cluster.path().join(format!("old{id}"));
        folder::copy(&cluster.folder(id), &copy)?;
        cluster.start_node(id)?;
    }
    cluster.all_ready().await?;
    let load = Running::start(&cluster, LOAD).await?;
    goes_on(&cluster).await?;
    history.append(load.stop().await?);
    let lost = said(&cluster, &acquire).await?;
    for id in cluster.ids() {
        cluster.kill(id)?;
    }
    for id in cluster.ids() {
        std::fs::remove_dir_all(cluster.folder(id))?;
        std::fs::rename(cluster.path().join(format!("old{id}")), cluster.folder(id))?;
        cluster.start_node(id)?;
    }
    cluster.all_ready().await?;
    let load = Running::start(&cluster, LOAD).await?;
    goes_on(&cluster).await?;
    history.append(load.stop().await?);
    let seen = [&acquire[..], &["--seen", text(&lost, "certificate")?]].concat();
    said(&cluster, &seen).await?;
    let status = cluster.client(cluster.leader().await?)?.cluster().await?;
    ensure!(status["rollback"].is_string(), "no alarm: {status}");
    history.check()?;
    println!("over a rollback of all disks: {}", history.summary());
    cluster.unharmed()?;
    cluster.stop_and_compare().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_was_rolled_back_is_replaced_under_load() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let leader = cluster.leader().await?;
    let load = Running::start(&cluster, LOAD).await?;
    goes_on(&cluster).await?;
    let old = cluster.all_but(leader)[0];
    cluster.kill(old)?;
    let copy = cluster.path().join("copy");
    folder::copy(&cluster.folder(old), &copy)?;
    cluster.start_node(old)?;
    cluster.ready(old).await?;
    goes_on(&cluster).await?;
    cluster.kill(old)?;
    std::fs::remove_dir_all(cluster.folder(old))?;
    std::fs::rename(copy, cluster.folder(old))?;
    cluster.start_node(old)?;
    wait::until("the leader knows that it has lost its log", async || {
        let members = members(&cluster, leader).await?;
        let lost = members
            .iter()
            .any(|its| its["id"] == old && its["state"] == "lost");
        ensure!(lost, "{members:?}");
        Ok(())
    })
    .await?;
    // A new leader hears it, and must not count on it.
    let third = cluster.all_but(leader).into_iter().find(|id| *id != old);
    let third = third.context("a third node")?;
    epochctl(&cluster, &["leader", "transfer", &third.to_string()]).await?;
    let remove = ["member", "remove", &leader.to_string()];
    let refused = run_epochctl(&cluster.endpoints(), &remove).await?;
    ensure!(refused.stderr.contains("follow the log"), "{refused:?}");
    goes_on(&cluster).await?;
    let new = cluster.join().await?;
    cluster.start_node(new)?;
    let addresses = cluster.addresses(new)?;
    epochctl(
        &cluster,
        &["member", "replace", &old.to_string(), &addresses],
    )
    .await?;
    cluster.forget(old).await?;
    cluster.replace_leader().await?;
    goes_on(&cluster).await?;
    let history = load.stop().await?;
    history.check()?;
    println!("with one node replaced: {}", history.summary());
    cluster.unharmed()?;
    cluster.stop_and_compare().await.map(drop)
}
