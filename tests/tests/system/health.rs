//! This file tests what "ready" and "healthy" mean, and the warnings that come ahead of an outage.

mod readiness;
mod rolling;
mod stopping;
mod warnings;

use anyhow::{Result, ensure};
use epoch_tests::binaries::last_release;
use epoch_tests::cluster::{Cluster, array};
use epoch_tests::scale::{self, HoldPlan};
use epoch_tests::wait;
use epochctl_drill::launcher::LocalCluster;
use serde_json::Value;

/// Returns a cluster that was bootstrapped by the last release, and whose nodes will run that
/// release when they are started.
fn of_the_release(nodes: u16) -> Result<Cluster> {
    Cluster::of(LocalCluster::init(&last_release()?, nodes, &[])?)
}

/// Writes random records in a few large log entries. Returns a log index that includes them all.
async fn write_megabytes(cluster: &Cluster, megabytes: u64) -> Result<u64> {
    let plan = HoldPlan {
        sessions: 64,
        scopes: megabytes * 250,
        bytes: 32,
        record_bytes: 4_000,
        clients: 64,
        prefix: "held".to_owned(),
    };
    scale::hold(&cluster.library_client()?, plan).await?;
    cluster.applied(cluster.leader().await?).await
}

/// Waits until `epochctl status` exits with 0, and has exactly these findings and tolerated failures.
/// Returns the status.
async fn status_becomes(cluster: &Cluster, kinds: &[&str], tolerated: u64) -> Result<Value> {
    let verdict = if kinds.is_empty() {
        "healthy"
    } else {
        "degraded"
    };
    wait::until(&format!("the findings are {kinds:?}"), async || {
        let printed = cluster.epochctl_ok(&["status", "-o", "json"]).await?;
        let status: Value = serde_json::from_str(&printed)?;
        let health = &status["health"];
        let found = array(health, "findings")?
            .iter()
            .map(|finding| &finding["kind"]);
        ensure!(found.into_iter().collect::<Vec<_>>() == kinds, "{health}");
        ensure!(
            health["verdict"] == verdict && health["tolerated_failures"] == tolerated,
            "{health}"
        );
        Ok(status)
    })
    .await
}
