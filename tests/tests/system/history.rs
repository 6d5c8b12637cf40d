//! This file tests that every node's history agrees with what clients saw, whatever happened to the
//! node.

mod causes;

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_lab::{Answer, Recording, Request};
use epoch_tests::cluster::{Cluster, array, number, text};
use epoch_tests::eventually;
use epoch_tests::json_client::JsonClient;
use epoch_tests::load::Load;
use serde_json::Value;

/// All pages of a list.
pub(crate) async fn grants(client: &JsonClient, query: &[(&str, &str)]) -> Result<Vec<Value>> {
    let (mut grants, mut reply) = (Vec::new(), Value::Null);
    loop {
        let mut query = query.to_vec();
        query.extend(reply["next_page"].as_str().map(|page| ("page", page)));
        reply = client.get("/v1/history", &query).await?.ok()?;
        ensure!(array(&reply, "gaps")?.is_empty(), "{}", reply["gaps"]);
        grants.extend_from_slice(array(&reply, "grants")?);
        if reply["next_page"].is_null() {
            return Ok(grants);
        }
    }
}

/// Checks that all nodes have the same history, with exactly the grants that a [`Load`] got after
/// the history began.
pub(crate) async fn agrees(cluster: &Cluster, seen: &Recording) -> Result<()> {
    let mut answered = BTreeSet::new();
    for (_, call) in seen.calls() {
        if let (
            Request::Acquire { scope, .. },
            Answer::Granted {
                epoch, position, ..
            },
        ) = (&call.request, &call.answer)
        {
            let cause = scope.as_str().starts_with("load/").then_some("released");
            answered.insert((epoch.get(), scope.as_str(), position.index, cause));
        }
    }
    let clients = cluster.clients();
    let first = grants(&clients[0], &[]).await?;
    for client in &clients[1..] {
        ensure!(
            grants(client, &[("limit", "37")]).await? == first,
            "{} differs",
            client.url()
        );
    }
    let mut logged = BTreeSet::new();
    for grant in first
        .iter()
        .filter(|it| it["holder"].to_string().contains("load-"))
    {
        let (index, cause) = (
            number(&grant["position"], "index")?,
            grant["cause"].as_str(),
        );
        ensure!(logged.insert((number(grant, "epoch")?, text(grant, "scope")?, index, cause)));
    }
    let entries = clients[0].get("/v1/history/entries", &[]).await?.ok()?;
    let begun: Value = serde_json::from_str(entries["entries"][0].as_str().context("empty")?)?;
    let begun_ms = number(&begun["begun"], "time_ms")?;
    ensure!(logged.len() >= 20 && logged.is_subset(&answered));
    let missing = answered
        .difference(&logged)
        .find(|it| it.0 >> 10 > begun_ms);
    ensure!(missing.is_none(), "{missing:?} is missing");
    Ok(())
}

async fn finding(cluster: &Cluster, kind: &str) -> Result<Option<Value>> {
    let status = cluster.client(1)?.cluster().await?;
    let findings = array(&status["health"], "findings")?;
    Ok(findings.iter().find(|it| it["kind"] == kind).cloned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn nothing_is_missing_after_all_nodes_crash_a_snapshot_or_a_join() -> Result<()> {
    let mut cluster = Cluster::start_with(&["--snapshot-log-bytes", "16384"]).await?;
    let mut load = Load::start(&cluster, 8, 200).await?;
    for _ in 0..2 {
        // Wait for a snapshot on every node, so that no restart applies the earlier entries again.
        let applied = cluster.applied(1).await?;
        for id in cluster.ids() {
            eventually!(cluster.metric(id, "epochd_snapshot_index").await? > applied);
        }
        load.wait_for_grants(20).await?;
        cluster.kill_all()?;
        cluster.start_all().await?;
    }
    let [leader, behind, other] = cluster.roles().await?;
    cluster.kill(behind)?;
    load.wait_for_grants(150).await?;
    let seen = load.finish(&cluster).await?;
    for id in [leader, other] {
        cluster.purge_log(id).await?;
    }
    cluster.start_all().await?;
    let joined = cluster.join().await?;
    cluster.start_node(joined)?;
    cluster.agreed().await?;
    agrees(&cluster, &seen).await?;
    for id in [behind, joined] {
        eventually!(cluster.log_count(id, "snapshot installed")? > 0);
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_unwritable_or_damaged_history_is_named_and_stops_no_grant() -> Result<()> {
    let mut cluster = Cluster::init()?;
    let folder = |cluster: &Cluster, id| cluster.folder(id).join("history");
    fs::write(folder(&cluster, 2), "not a folder")?;
    cluster.start_all().await?;
    let mut seen = Load::burst(&cluster, 20).await?;
    cluster.purge_log(2).await?;
    eventually!(finding(&cluster, "history_unwritable").await?.is_some());
    let status = cluster.epochctl(&["status"]).await?;
    ensure!(
        format!("{status:?}").contains("history of node 2 cannot be written"),
        "{status:?}"
    );
    seen.append(Load::burst(&cluster, 20).await?);
    fs::remove_file(folder(&cluster, 2))?;
    eventually!(finding(&cluster, "history_unwritable").await?.is_none());

    let damage = |cluster: &Cluster, id| {
        for file in fs::read_dir(folder(cluster, id))? {
            fs::write(file?.path(), "overwritten")?;
        }
        anyhow::Ok(())
    };
    damage(&cluster, 2)?;
    eventually!(cluster.raw_log(2)?.contains("history is unusable"));
    eventually!(finding(&cluster, "history_damaged").await?.is_none());
    agrees(&cluster, &seen).await?;

    // Damage the history on every node. With no intact copy left, each node must report the time
    // from which its history is complete.
    for id in cluster.ids() {
        cluster.purge_log(id).await?;
    }
    cluster.kill_all()?;
    cluster
        .ids()
        .into_iter()
        .try_for_each(|id| damage(&cluster, id))?;
    cluster.start_all().await?;
    eventually!(finding(&cluster, "history_damaged").await?.is_some());
    Load::burst(&cluster, 20).await?;
    let reply = cluster.client(1)?.get("/v1/history", &[]).await?.ok()?;
    ensure!(Some(number(&reply, "since_ms")?) > seen.highest_epoch().map(|it| it.get() >> 10));
    cluster.unharmed()
}
