//! The dashboard, the alert rules and the list of metrics, compared with a real `/metrics`.

mod exposition;
mod traces;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, array, text};
use epoch_tests::eventually;
use serde_json::Value;

use self::exposition::Exposition;

const ALERTS: &str = include_str!("../../../crates/epochd/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../crates/epochd/monitoring/dashboard.json");
const METRICS_PAGE: &str = include_str!("../../../crates/epochd/docs/metrics.md");
const RUNBOOK: &str = include_str!("../../../crates/epochd/docs/runbook.md");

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
    for panel in array(&dashboard, "panels")? {
        for target in array(panel, "targets")? {
            let shown = words_after(text(target, "legendFormat")?, "{{");
            let checked = exposition.check(text(target, "expr")?, shown);
            checked.with_context(|| target.to_string())?;
        }
    }
    let clusters = text(&dashboard["templating"]["list"][1], "query")?;
    let (metric, _job) = clusters.split_once(',').context("no label_values")?;
    exposition.check(&format!("{metric})"), [])
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dashboard_the_alerts_and_the_manual_name_only_what_a_node_exports() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let scraped = cluster.admin(1)?.get("/metrics", &[]).await?.ok_text()?;
    let exposition = Exposition::parse(&scraped)?;
    check_alerts(&exposition, ALERTS)?;
    check_dashboard(&exposition, DASHBOARD)?;

    let mut exported: Vec<_> = words_after(&scraped, "# TYPE epochd_").collect();
    let mut documented: Vec<_> = words_after(METRICS_PAGE, "`epochd_").collect();
    exported.sort_unstable();
    documented.sort_unstable();
    documented.dedup();
    assert_eq!(exported, documented);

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
        let checked = check_alerts(&exposition, &ALERTS.replace(right, planted));
        ensure!(checked.is_err(), "{planted} was not caught");
    }
    for (right, planted) in [("_bucket", "_buckets"), ("{{reason}}", "{{node}}")] {
        let checked = check_dashboard(&exposition, &DASHBOARD.replace(right, planted));
        ensure!(checked.is_err(), "{planted} was not caught");
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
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
    cluster.unharmed()
}
