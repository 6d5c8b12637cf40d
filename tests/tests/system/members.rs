//! Adding, removing and replacing nodes under load, and disks that were rolled back.

use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, array, number, text};
use epoch_tests::load::Load;
use epoch_tests::{eventually, folder};
use serde_json::Value;

/// The members, as the leader lists them.
async fn members(cluster: &Cluster) -> Result<Vec<Value>> {
    let listed = cluster
        .leader_client()
        .await?
        .get("/v1/members", &[])
        .await?;
    array(&listed.ok()?, "members").cloned()
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_become_five_and_three_again_under_load() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut load = Load::start(&cluster, 4, 100).await?;
    let [_, leaving @ ..] = cluster.roles().await?;
    for expected in [4, 5] {
        assert_eq!(cluster.join().await?, expected);
        cluster.start_node(expected)?;
    }
    for id in ["4", "5"] {
        // Refused until the node has caught up.
        eventually!(cluster.epochctl(&["member", "promote", id]).await?.code == Some(0));
        load.wait_for_grants(20).await?;
    }
    for id in leaving {
        cluster
            .epochctl_ok(&["member", "remove", &id.to_string()])
            .await?;
        load.wait_for_grants(20).await?;
    }
    load.finish(&cluster).await?;
    for id in leaving {
        cluster.forget(id).await?;
    }
    let members = members(&cluster).await?;
    let ids = members.iter().map(|member| number(member, "id"));
    assert_eq!(ids.collect::<Result<Vec<_>>>()?, cluster.ids());
    cluster.stop_and_compare().await
}

#[tokio::test(flavor = "multi_thread")]
async fn all_disks_are_rolled_back_and_no_epoch_is_issued_twice() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let session = cluster
        .leader_client()
        .await?
        .open("witness", "10m")
        .await?;
    let acquire = [
        "-o",
        "json",
        "acquire",
        "witness",
        "--reissue",
        "--session",
        &session,
    ];
    cluster.epochctl_ok(&acquire).await?;
    // The copies are of one moment. Otherwise the nodes would detect each other's rollback.
    cluster.kill_all()?;
    let folders = [1, 2, 3].map(|id| cluster.folder(id));
    for data in &folders {
        folder::copy(data, &data.with_extension("old"))?;
    }
    cluster.start_all().await?;
    let mut history = Load::burst(&cluster, 100).await?;
    let forgotten = cluster.epochctl(&acquire).await?.json()?;

    cluster.kill_all()?;
    for data in &folders {
        folder::roll_back(&data.with_extension("old"), data)?;
    }
    cluster.start_all().await?;
    history.append(Load::burst(&cluster, 100).await?);
    history.check()?;
    // A client that shows a forgotten grant raises the alarm.
    let seen = [&acquire[..], &["--seen", text(&forgotten, "certificate")?]].concat();
    cluster.epochctl_ok(&seen).await?;
    ensure!(cluster.leader_client().await?.cluster().await?["rollback"].is_string());
    cluster.stop_and_compare().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_was_rolled_back_cannot_vote_and_is_replaced() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut load = Load::start(&cluster, 4, 100).await?;
    let [leader, lost, third] = cluster.roles().await?;
    let (data, copy) = (cluster.folder(lost), cluster.path().join("copy"));
    cluster.kill(lost)?;
    folder::copy(&data, &copy)?;
    cluster.start_all().await?;
    load.wait_for_grants(200).await?;

    // The leader, which received the acknowledgements, is down. The third node detects the loss.
    cluster.kill(lost)?;
    cluster.kill(leader)?;
    folder::roll_back(&copy, &data)?;
    cluster.start_node(lost)?;
    eventually!(cluster.metric(lost, "epochd_disk_lost").await? == 1);
    eventually!(
        cluster
            .log_line(lost, "neither votes nor leads")?
            .is_object()
    );
    // The absence of an election cannot be awaited. This is twice the longest one.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(
        cluster
            .client(third)?
            .without_retries()
            .get("/readyz", &[])
            .await?
            .status,
        503
    );
    cluster.start_node(leader)?;
    load.wait_for_grants(20).await?;

    // A new leader does not count on the lost node either.
    ensure!(cluster.leader().await? != lost);
    let is_lost = |member: &Value| member["id"] == lost && member["state"] == "lost";
    eventually!(members(&cluster).await?.iter().any(is_lost));
    cluster
        .epochctl_ok(&["leader", "transfer", &third.to_string()])
        .await?;
    let refused = cluster
        .epochctl(&["member", "remove", &leader.to_string()])
        .await?;
    ensure!(refused.stderr.contains("follow the log"), "{refused:?}");

    let new = cluster.join().await?;
    cluster.start_node(new)?;
    let (old, addresses) = (lost.to_string(), cluster.addresses(new)?.join(","));
    cluster
        .epochctl_ok(&["member", "replace", &old, &addresses])
        .await?;
    cluster.forget(lost).await?;
    cluster.replace_leader().await?;
    load.wait_for_grants(20).await?;
    load.finish(&cluster).await?;
    cluster.stop_and_compare().await
}
