//! This file compares the dashboard, the alert rules and the list of metrics with a real
//! `/metrics`.

mod certificates;
mod exposition;
mod traces;

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, array, text};
use epoch_tests::eventually;
use epoch_tests::grants::{JsonGrant, wait_for};
use serde_json::Value;

use self::exposition::Exposition;

const ALERTS: &str = include_str!("../../../crates/epochd/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../crates/epochd/monitoring/dashboard.json");
const METRICS_PAGE: &str = include_str!("../../../crates/epochd/docs/reference/metrics.md");
const RUNBOOK: &str = include_str!("../../../crates/epochd/docs/operate/runbook.md");

/// The only metrics that a node exports before it belongs to a cluster.
const WAITING_NODE: &str = "# TYPE epochd_waiting gauge\nepochd_waiting 1\n";

/// The start of the gateway's group of alert rules, which follows the nodes' group.
const GATEWAY_GROUP: &str = "- name: epoch-gateway\n";

/// The word after each `mark` in a text.
fn words_after<'a>(text: &'a str, mark: &'a str) -> impl Iterator<Item = &'a str> {
    let is_end = |letter: char| !letter.is_ascii_alphanumeric() && !"_-".contains(letter);
    let rests = text.split(mark).skip(1);
    rests.filter_map(move |rest| rest.split(is_end).next())
}

fn check_alerts(exposition: &Exposition, rules: &str) -> Result<()> {
    let runbook = RUNBOOK.to_lowercase().replace(' ', "-");
    let (_head, rules) = rules.split_once("- alert: ").context("no rule")?;
    for rule in rules.split("- alert: ") {
        let query = rule.lines().find_map(|it| it.trim().strip_prefix("expr: "));
        let shown = words_after(rule, "$labels.");
        let checked = exposition.check(query.context("no expr")?, shown);
        checked.with_context(|| rule.to_owned())?;
        for section in words_after(rule, "runbook.md#") {
            let is_there = runbook.contains(&format!("##-{section}\n"));
            ensure!(is_there, "the runbook has no section {section}");
        }
    }
    Ok(())
}

fn check_dashboard(exposition: &Exposition, dashboard: &str) -> Result<()> {
    let dashboard: Value = serde_json::from_str(dashboard)?;
    let mut panels = array(&dashboard, "panels")?.clone();
    panels.retain(|panel| panel["type"] != "row");
    check_panels(exposition, &panels, &dashboard["templating"]["list"][1])
}

/// Checks the panels' queries. `jobs` is the dashboard variable by which the panels select their
/// job.
fn check_panels(exposition: &Exposition, panels: &[Value], jobs: &Value) -> Result<()> {
    for panel in panels {
        for target in array(panel, "targets")? {
            let shown = words_after(text(target, "legendFormat")?, "{{");
            let checked = exposition.check(text(target, "expr")?, shown);
            checked.with_context(|| target.to_string())?;
        }
    }
    let query = text(jobs, "query")?;
    let (metric, _job) = query.split_once(',').context("no label_values")?;
    exposition.check(&format!("{metric})"), [])
}

fn assert_documented(scraped: &str, prefix: &str) {
    let declaration = format!("# TYPE {prefix}");
    let mention = format!("`{prefix}");
    let exported: BTreeSet<_> = words_after(scraped, &declaration).collect();
    let documented: BTreeSet<_> = words_after(METRICS_PAGE, &mention).collect();
    assert_eq!(exported, documented);
}

/// Checks the gateway's rules, its row of the dashboard and its list of metrics.
pub(crate) fn check_gateway(scraped: &str) -> Result<()> {
    let exposition = Exposition::parse(scraped)?;
    let (_nodes, alerts) = ALERTS.split_once(GATEWAY_GROUP).context("no group")?;
    check_alerts(&exposition, alerts)?;
    let dashboard: Value = serde_json::from_str(DASHBOARD)?;
    let row = array(&dashboard, "panels")?.last().context("no panel")?;
    check_panels(
        &exposition,
        array(row, "panels")?,
        &dashboard["templating"]["list"][2],
    )?;
    assert_documented(scraped, "epoch_gateway_");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_dashboard_the_alerts_and_the_manual_name_only_what_a_node_exports() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    eventually!(cluster.metric(1, "epochd_disk_free_bytes").await.is_ok());
    let mut scraped = cluster.admin(1)?.get("/metrics", &[]).await?.ok_text()?;
    scraped += WAITING_NODE;
    let exposition = Exposition::parse(&scraped)?;
    let (alerts, _gateways) = ALERTS.split_once(GATEWAY_GROUP).context("no group")?;
    check_alerts(&exposition, alerts)?;
    check_dashboard(&exposition, DASHBOARD)?;
    assert_documented(&scraped, "epochd_");

    for (right, planted) in [
        ("epochd_disk_lost", "epochd_disk_gone"),
        ("epochd_disk_lost", "etcd_disk_lost"),
        ("{reason=", "{cause="),
        ("OVERLOADED", "OVERLOAD"),
        ("|turned_away", "|turned-away"),
        ("(job, node, le)", "(job, node, bucket)"),
        ("(job, node, le)", "(job, le)"),
        ("$labels.listener", "$labels.port"),
        ("#a-disk-is-bad", "#a-disk"),
    ] {
        let checked = check_alerts(&exposition, &alerts.replace(right, planted));
        ensure!(checked.is_err(), "{planted} was not caught");
    }
    for (right, planted) in [("_bucket", "_buckets"), ("{{reason}}", "{{node}}")] {
        let checked = check_dashboard(&exposition, &DASHBOARD.replace(right, planted));
        ensure!(checked.is_err(), "{planted} was not caught");
    }
    calls_are_timed_and_a_replay_is_not_counted(&mut cluster).await?;
    waits_and_grants_are_timed_when_they_end(&cluster).await?;
    cluster.unharmed()
}

async fn calls_are_timed_and_a_replay_is_not_counted(cluster: &mut Cluster) -> Result<()> {
    let client = cluster.client(1)?.clone();
    JsonGrant::acquire(&client, "a").await?;
    let session = client.open("waiter", "1h").await?;
    wait_for(client.clone(), "b".to_owned(), session.clone()).await?;
    let keepalive = format!("/v1/sessions/{session}/keepalive");
    client
        .post(&keepalive, &serde_json::json!({}))
        .await?
        .ok()?;
    for (rpc, calls) in [
        ("SessionService.Open", 2),
        ("SessionService.KeepAlive", 1),
        ("EpochService.Acquire", 1),
        ("EpochService.Acquire/wait", 1),
        ("EpochService.Release", 0),
    ] {
        let label = format!("rpc=\"{rpc}\"");
        let timed = cluster
            .labelled_metric(1, "epochd_rpc_seconds_count", &[&label])
            .await?;
        assert_eq!(timed, calls, "{rpc}");
    }
    assert_eq!(cluster.metric(1, "epochd_grants_total").await?, 2);
    cluster.kill(1)?;
    cluster.start_all().await?;
    JsonGrant::acquire(&client, "c").await?;
    assert_eq!(cluster.metric(1, "epochd_grants_held").await?, 3);
    assert_eq!(cluster.metric(1, "epochd_grants_total").await?, 1);
    Ok(())
}

async fn waits_and_grants_are_timed_when_they_end(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(1)?;
    let figures = async || {
        let mut figures = Vec::new();
        for name in [
            "principal_waits",
            "queue_seconds_count",
            "held_seconds_count",
        ] {
            let name = format!("epochd_{name}");
            figures.push(cluster.labelled_metric(1, &name, &["principal="]).await?);
        }
        anyhow::Ok(figures)
    };
    let session = client.open("next", "1h").await?;
    let waiting = tokio::spawn(wait_for(client.clone(), "c".to_owned(), session));
    eventually!(figures().await? == [1, 0, 0]);
    let revoke = serde_json::json!({"scope": "c"});
    client.post("/v1/revoke", &revoke).await?.ok()?;
    waiting.await??;
    eventually!(figures().await? == [0, 1, 1]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_gauges_that_alerts_read_follow_the_loss_of_nodes() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let gauges = async |cluster: &Cluster| {
        let mut values = Vec::new();
        for name in ["healthy", "ready", "voters_reachable", "voters"] {
            values.push(cluster.metric(1, &format!("epochd_{name}")).await?);
        }
        anyhow::Ok(values)
    };
    eventually!(gauges(&cluster).await? == [1, 1, 3, 3]);
    let left_s = cluster.metric(1, "epochd_bundle_left_seconds").await?;
    let lifetime_s = cluster.metric(1, "epochd_bundle_lifetime_seconds").await?;
    ensure!(left_s > lifetime_s / 2, "{left_s} of {lifetime_s}");
    cluster.kill(3)?;
    eventually!(gauges(&cluster).await? == [0, 1, 2, 3]);
    cluster.kill(2)?;
    eventually!(gauges(&cluster).await? == [0, 0, 1, 3]);
    // A node without a quorum still lists its own view of the keys, but refuses to list the current
    // keys.
    let keys = async |query| {
        cluster
            .client(1)?
            .without_retries()
            .get("/v1/keys", query)
            .await
    };
    keys(&[]).await?.ok()?;
    assert_eq!(keys(&[("current", "true")]).await?.status, 503);
    cluster.unharmed()
}
