//! This file tests that a cluster rolls from the last release to this version and back, under load.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_tests::binaries::{binary, last_release};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::grants::JsonGrant;
use epoch_tests::load::Load;
use epoch_tests::{eventually, scale};
use epochctl_drill::launcher::LocalCluster;
use serde_json::{Value, json};

const BYSTANDERS: usize = 100;
/// More sessions than fit into one message between the nodes of this version.
const IDLE_SESSIONS: u64 = 20_000;

/// Restarts each node with `program`. After each restart, every node leads once.
async fn roll(
    cluster: &mut Cluster,
    load: &mut Load,
    program: &Path,
    run: &JsonGrant,
) -> Result<()> {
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
            check_resume_is_refused(cluster, run).await?;
        }
        for node in cluster.clients() {
            let status = node.cluster().await?;
            ensure!(
                status["rollback"].is_null() && status["format"] == 5,
                "{status}"
            );
        }
    }
    Ok(())
}

fn resume(run: &JsonGrant) -> Value {
    json!({"scope": run.scope, "session_id": run.session, "epoch": run.epoch, "request_id": 1, "step": 1})
}

/// A resume that answered with the run's old epoch would let a stuck step overwrite a later one. So
/// every node must refuse it below format 6, whichever version the node and its leader run.
async fn check_resume_is_refused(cluster: &Cluster, run: &JsonGrant) -> Result<()> {
    for node in cluster.clients() {
        let answer = node.post("/v1/resume", &resume(run)).await?;
        let is_unknown_call = answer.status == 404;
        let names_cause = answer.text.contains("needs format 6");
        ensure!(is_unknown_call || names_cause, "{answer:?}");
        assert_eq!(node.scope(&run.scope).await?["epoch"], run.epoch);
    }
    Ok(())
}

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds and tools (last-release): run scripts/test long"]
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
        let run = JsonGrant::acquire(cluster.client(1)?, "run").await?;
        let mut load = Load::start(&cluster, 8, 200).await?;
        for program in [&new, &old, &new] {
            roll(&mut cluster, &mut load, program, &run).await?;
        }
        eventually!(
            cluster
                .epochctl_ok(&["version", "raise"])
                .await?
                .contains("format 6")
        );
        let resumed = cluster.client(1)?.post("/v1/resume", &resume(&run)).await?;
        ensure!(number(&resumed.ok()?["grant"], "epoch")? > run.epoch);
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
    #[ignore = "needs release builds and tools (last-release): run scripts/test long"]
    async fn the_last_release_at_format_1_is_raised_by_its_first_upgraded_leader() -> Result<()> {
        let old = last_release()?;
        let mut cluster = Cluster::of(LocalCluster::init(&old, 3, &["--format", "1"])?)?
            .started()
            .await?;
        let mut load = Load::start(&cluster, 8, 200).await?;
        let [_, upgraded, _] = cluster.roles().await?;
        cluster.epochd = binary("epochd")?;
        ensure!(cluster.terminate(upgraded).await?.success());
        cluster.start_all().await?;
        load.wait_for_grants(200).await?;
        assert_eq!(cluster.client(upgraded)?.cluster().await?["format"], 1);

        let leader = cluster.leader_client().await?;
        leader.transfer_leader(&json!({"node": upgraded})).await?;
        for node in cluster.clients() {
            eventually!(node.cluster().await?["format"] == 5);
        }
        // The last release reads the raised format, so the node can go back.
        cluster.epochd = old;
        ensure!(cluster.terminate(upgraded).await?.success());
        cluster.start_all().await?;
        load.wait_for_grants(200).await?;
        load.finish(&cluster).await?;
        cluster.epochd = binary("epochd")?;
        cluster.stop_and_compare().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds and tools (last-release): run scripts/test long"]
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
            cluster.unharmed()?;
        }
        Ok(())
    }
}
