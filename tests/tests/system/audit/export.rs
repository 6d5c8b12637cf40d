//! An export while the cluster changes.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::command_line::{ProcessOutput, Subprocess, captured, epochctl};
use serde_json::json;

use super::{export, history, verify};

/// Grants scopes whose names cannot be compressed, until every node has pruned the entry `pruned`.
async fn fill(cluster: &Cluster, pruned: u64) -> Result<()> {
    let leader = cluster.leader_client().await?;
    let scope = |_| URL_SAFE_NO_PAD.encode(rand::random::<[u8; 180]>());
    for id in cluster.running() {
        let (node, first) = (cluster.client(id)?, pruned.to_string());
        loop {
            let page = node
                .get("/v1/history/entries", &[("first", &first)])
                .await?;
            if number(&page.ok()?, "first")? > pruned {
                break;
            }
            let session = leader.open("h", "1h").await?;
            for request_id in (1..).step_by(64).take(40) {
                let scopes: Vec<_> = (0..64).map(scope).collect();
                let request =
                    json!({"scopes": scopes, "session_id": session, "request_id": request_id});
                leader.post("/v1/acquire-many", &request).await?.ok()?;
            }
        }
    }
    Ok(())
}

/// Exports to a pipe that is not read until `meanwhile` has ended, so the export blocks within its
/// first page.
async fn export_around(
    endpoints: &str,
    meanwhile: impl Future<Output = Result<()>>,
) -> Result<ProcessOutput> {
    let mut command = epochctl(endpoints, ["history", "export", "-", "--deadline=1m"])?;
    let mut process = Subprocess::spawn(captured(&mut command))?;
    let mut lines = process.lines()?;
    let mut stdout = lines.next_line().await?.context("no head")?;
    meanwhile.await?;
    while let Some(line) = lines.next_line().await? {
        stdout.extend(["\n", &line]);
    }
    Ok(ProcessOutput {
        stdout,
        ..process.output().await?
    })
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "takes long: run scripts/test long"]
    async fn an_export_survives_a_leader_change_and_reports_what_was_pruned() -> Result<()> {
        let cluster = &mut Cluster::start_with(&["--history-max-bytes=1MiB"]).await?;
        let endpoints = &cluster.endpoints();
        export(cluster, "a").await?;
        fill(cluster, 1).await?;
        let continued = history(cluster, "export b --after a").await?;
        continued.exits(0, &["are pruned"])?;
        verify(cluster, "a b")
            .await?
            .exits(1, &["not provable: entries 1 to"])?;

        let leader = cluster.leader().await?;
        let piped = export_around(endpoints, async { cluster.kill(leader) }).await?;
        ensure!(piped.code == Some(0), "{}", piped.stderr);
        ensure!(piped.stdout.len() > 5 << 18, "it had only one page");
        fs::write(cluster.path().join("c"), piped.stdout)?;
        verify(cluster, "b c").await?.exits(0, &[])?;

        let size = number(&continued.json()?, "size")?;
        export_around(endpoints, fill(cluster, size))
            .await?
            .exits(6, &["incomplete"])?;
        cluster.unharmed()
    }
}
