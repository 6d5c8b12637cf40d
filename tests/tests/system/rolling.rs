//! This file tests that a cluster rolls from the last release to this version and back, under load.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_launcher::LocalCluster;
use epoch_tests::binaries::{binary, last_release};
use epoch_tests::cluster::Cluster;
use epoch_tests::load::Load;
use epoch_tests::{eventually, scale};
use serde_json::json;

const BYSTANDERS: usize = 100;
/// More sessions than fit into one message between the nodes of this version.
const IDLE_SESSIONS: u64 = 20_000;

/// Restarts each node with `program`. After each restart, every node leads once.
async fn roll(cluster: &mut Cluster, load: &mut Load, program: &Path) -> Result<()> {
    program.clone_into(&mut cluster.epochd);
    for id in cluster.ids() {
        ensure!(cluster.terminate(id).await?.success());
        cluster.start_all().await?;
        for next in cluster.ids() {
            cluster
                .leader_client()
                .await?
                .transfer_leader(&json!({"node": next}))
                .await?;
            load.wait_for_grants(200).await?;
            check_new_options(cluster).await?;
        }
        for node in cluster.clients() {
            let status = node.cluster().await?;
            ensure!(
                status["rollback"].is_null() && status["format"] == 3,
                "{status}"
            );
        }
    }
    Ok(())
}

/// Checks the request fields that the last release does not know. Its leader would drop them, so no
/// node may forward them.
async fn check_new_options(cluster: &Cluster) -> Result<()> {
    let client = cluster.leader_client().await?;
    let session = client.open("options", "10m").await?;
    let put = json!({"session_id": session, "epoch": 1, "value": "", "ttl": "1h"});
    let limits = json!({"principal": "options", "limits": {"record_bytes": 1}});
    let open = json!({"holder": "options", "ttl": "10m", "task": "job", "attempt": 1});
    for node in cluster.clients() {
        for answer in [
            node.raw("PUT", "/v1/record?scope=options", put.to_string())
                .await?,
            node.post("/v1/limits", &limits).await?,
            node.post("/v1/sessions", &open).await?,
        ] {
            let text = answer.text;
            ensure!(
                text.contains("needs format 4") || text.contains("unknown field"),
                text
            );
        }
    }
    Ok(())
}

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test slow"]
    async fn the_last_release_is_upgraded_and_downgraded_without_an_alarm_or_a_lost_session()
    -> Result<()> {
        let old = last_release()?;
        let new = binary("epochd")?;
        let mut cluster = Cluster::of(LocalCluster::init(&old, 3, &[])?)?
            .started()
            .await?;
        let client = cluster.library_client()?;
        crate::limits::for_each(IDLE_SESSIONS, 256, async |_| {
            scale::open(&client, "idle").await
        })
        .await?;
        let mut bystanders = Vec::new();
        for number in 0..BYSTANDERS {
            let session = client
                .open_session(&"bystander".parse()?, Duration::from_secs(3))
                .await?;
            bystanders.push(
                session
                    .acquire(&format!("bystander/{number}").parse()?)
                    .await?,
            );
        }
        let mut load = Load::start(&cluster, 8, 200).await?;
        for program in [&new, &old, &new] {
            roll(&mut cluster, &mut load, program).await?;
        }
        eventually!(
            cluster
                .epochctl_ok(&["version", "raise"])
                .await?
                .contains("format 4")
        );
        load.wait_for_grants(200).await?;
        crate::history::agrees(&cluster, &load.finish(&cluster).await?).await?;
        for grant in bystanders {
            assert_eq!(grant.loss(), None);
            ensure!(grant.release().await?);
        }
        for id in cluster.ids() {
            let errors: Vec<_> = cluster
                .log(id)?
                .into_iter()
                .filter(|it| it["level"] == "ERROR")
                .collect();
            ensure!(errors.is_empty(), "node {id}: {errors:?}");
            ensure!(cluster.metric(id, "epochd_sessions").await? >= IDLE_SESSIONS);
        }
        cluster.stop_and_compare().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test slow"]
    async fn the_last_release_and_this_version_read_each_others_join_tokens() -> Result<()> {
        let old = last_release()?;
        let new = binary("epochd")?;
        for (serves, joins) in [(&old, &new), (&new, &old)] {
            let mut cluster = Cluster::of(LocalCluster::init(&old, 1, &[])?)?;
            cluster.epochd.clone_from(serves);
            cluster.start_all().await?;
            cluster.epochd.clone_from(joins);
            let node = cluster.join().await?;
            cluster.start_node(node)?;
            eventually!(
                cluster
                    .epochctl(&["member", "promote", &node.to_string()])
                    .await?
                    .code
                    == Some(0)
            );
            if *serves == new {
                let other = LocalCluster::init(&old, 1, &[])?;
                for file in ["peer-ca.pem", "peer-ca-key.pem"] {
                    std::fs::copy(other.path().join(file), cluster.path().join(file))?;
                }
                cluster.epochd.clone_from(&new);
                let refused = format!("{:#}", cluster.join().await.unwrap_err());
                ensure!(refused.contains("does not trust this CA"), "{refused}");
            }
            cluster.unharmed()?;
        }
        Ok(())
    }
}
