//! This file tests what every node of a cluster serves: forwarded calls, status, health and
//! metrics.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, array, number, text};
use epoch_tests::{load, wait};

use super::assert_fields;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn every_node_serves_calls_status_and_metrics() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    // Waits until the JWKS has a key of each node.
    load::verifier(&cluster).await?;
    for id in cluster.ids() {
        serves_calls(&cluster, id).await?;
        serves_status(&cluster, id).await?;
    }
    // Gauges are refreshed periodically.
    wait::until("the metrics count the calls", async || {
        has_metrics(&cluster).await
    })
    .await?;
    cluster.unharmed()
}

async fn serves_calls(cluster: &Cluster, id: u64) -> Result<()> {
    let (client, scope) = (cluster.client(id)?, format!("via/{id}"));
    let session = client.open("writer", "1h").await?;
    let grant = client.acquire(&scope, &session, 1).await?.ok()?;
    let keepalive = format!("/v1/sessions/{session}/keepalive");
    client.raw("POST", &keepalive, "").await?.ok()?;
    for other in cluster.clients() {
        assert_eq!(other.scope(&scope).await?["epoch"], grant["epoch"]);
        let retry = other.acquire(&scope, &session, 1).await?.ok()?;
        assert_eq!(retry["position"], grant["position"]);
    }
    client
        .acquire(&scope, &session, 2)
        .await?
        .is_problem(409, "ALREADY_HELD")?;
    let released = client.release(&scope, &session, number(&grant, "epoch")?);
    assert_eq!(released.await?.ok()?["released"], true);
    Ok(())
}

async fn serves_status(cluster: &Cluster, id: u64) -> Result<()> {
    let client = cluster.client(id)?;
    // The status of a peer that has been silent for half a second has fewer fields.
    let status = wait::until("the node hears its peers and a leader", async || {
        let status = client.cluster().await?;
        let nodes = array(&status, "nodes")?.iter();
        let heard = nodes.filter(|it| it["formats"].is_object() && it["round_trip_us"].is_u64());
        ensure!(heard.count() >= 2 && status["leader"].is_u64(), "{status}");
        let is_settled =
            |it: &serde_json::Value| it["disks"].is_array() && it["cannot_reach"].is_null();
        ensure!(array(&status, "nodes")?.iter().all(is_settled), "{status}");
        Ok(status)
    })
    .await?;
    text(&status, "cluster_id").and(text(&status, "incarnation"))?;
    assert!(number(&status, "term")? > 0 && number(&status, "applied")? > 0);
    let nodes = status["nodes"].as_array().context("no nodes")?;
    assert_eq!(nodes.len(), 3);
    for node in nodes {
        let leads = node["id"] == number(&status, "leader")?;
        let mut fields =
            "id client peer admin role formats stalled state tls_certificates version history_findings cannot_connect \
             cannot_sign key_missing keys_unwritable disks".to_owned();
        if node["id"] != status["node"] {
            fields += " round_trip_us";
        }
        // `flush_us` is absent before a node's first flush, and after slow flushes.
        if node.get("flush_us").is_some() {
            fields += " flush_us";
        }
        assert_fields(node, &fields);
        assert_eq!(node["role"], if leads { "leader" } else { "voter" });
    }
    // Metrics are served only on the admin listener.
    for (path, status) in [("/livez", 200), ("/readyz", 200), ("/metrics", 404)] {
        assert_eq!(client.get(path, &[]).await?.status, status, "{path}");
    }
    let jwks = client.get("/.well-known/jwks.json", &[]).await?;
    assert!(jwks.content_type.contains("json"), "{jwks:?}");
    Ok(())
}

async fn has_metrics(cluster: &Cluster) -> Result<()> {
    let (mut leaders, mut refusals) = (0, 0);
    for id in cluster.ids() {
        for (name, range) in [
            ("epochd_term", 1..u64::MAX),
            ("epochd_applied_index", 1..u64::MAX),
            ("epochd_grants_total", 3..u64::MAX),
            ("epochd_sessions", 3..u64::MAX),
            ("epochd_log_flush_seconds_count", 1..u64::MAX),
            ("epochd_snapshot_index", 0..u64::MAX),
            ("epochd_checkpoint_index", 0..u64::MAX),
            ("epochd_purged_index", 0..u64::MAX),
            ("epochd_disk_lost", 0..1),
        ] {
            let value = cluster.metric(id, name).await?;
            ensure!(range.contains(&value), "{name} of node {id} is {value}");
        }
        if cluster.metric(id, "epochd_is_leader").await? == 1 {
            ensure!(cluster.metric(id, "epochd_batch_commands_count").await? > 0);
            leaders += 1;
        }
        let metrics = cluster.admin(id)?.get("/metrics", &[]).await?.ok_text()?;
        let series = metrics
            .lines()
            .filter(|line| line.starts_with("epochd_refusals_total"));
        refusals += series
            .filter(|line| line.contains(r#"reason="ALREADY_HELD""#))
            .count();
    }
    ensure!(
        leaders == 1 && refusals > 0,
        "{leaders} leaders, {refusals} refusals"
    );
    Ok(())
}
