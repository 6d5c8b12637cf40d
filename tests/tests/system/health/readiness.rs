//! This file tests which nodes are ready, and how many failures the cluster then tolerates.

use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::run_epochctl;
use epoch_tests::grants::JsonGrant;
use epoch_tests::load::Load;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::{caller, eventually, wait};
use serde_json::json;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::{of_the_release, status_becomes, write_megabytes};

/// Waits until `/readyz` gives this cause, and gRPC health and the metric agree.
async fn becomes_unready(cluster: &Cluster, id: u64, cause: &str) -> Result<()> {
    let client = cluster.client(id)?.without_retries();
    wait::until(cause, async || {
        let answer = client.get("/readyz", &[]).await?;
        ensure!(
            answer.status == 503 && answer.text.contains(cause),
            "{answer:?}"
        );
        let mut health = HealthClient::new(caller::channel(client.url())?);
        let checked = health.check(HealthCheckRequest::default()).await?;
        ensure!(checked.into_inner().status() == ServingStatus::NotServing);
        ensure!(cluster.metric(id, "epochd_ready").await? == 0);
        Ok(())
    })
    .await
}

/// Checks that an acquire through the node succeeds, and that the node's status therefore exits
/// with 0.
async fn check_forwards(cluster: &Cluster, id: u64) -> Result<()> {
    let client = cluster.client(id)?;
    JsonGrant::acquire(client, "forwarded").await?;
    let status = run_epochctl(client.url(), &["status"]).await?;
    status.exits(0, &[])?;
    ensure!(
        status.stdout.contains("tolerates no node failure"),
        "{status:?}"
    );
    Ok(())
}

async fn replace_step_by_step(mut cluster: Cluster) -> Result<()> {
    cluster.start_all().await?;
    status_becomes(&cluster, &[], 1).await?;
    let [leader, leaving, _] = cluster.roles().await?;
    eventually!(cluster.metric(leader, "epochd_tolerated_failures").await? == 1);

    cluster
        .epochctl_ok(&["member", "remove", &leaving.to_string()])
        .await?;
    becomes_unready(&cluster, leaving, "was removed").await?;
    cluster.forget(leaving).await?;
    status_becomes(&cluster, &["two_voters"], 0).await?;
    assert_eq!(
        cluster.metric(leader, "epochd_tolerated_failures").await?,
        0
    );

    let learner = cluster.join().await?;
    cluster.start_node(learner)?;
    becomes_unready(&cluster, learner, "is a learner").await?;
    status_becomes(&cluster, &["two_voters"], 0).await?;
    check_forwards(&cluster, learner).await?;

    eventually!(cluster.epochctl(&["member", "promote", "4"]).await?.code == Some(0));
    cluster.all_ready().await?;
    status_becomes(&cluster, &[], 1).await?;

    cluster.kill(learner)?;
    status_becomes(&cluster, &["node_unheard"], 0).await?;
    cluster.all_ready().await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn only_voters_are_ready_and_two_are_not_healthy() -> Result<()> {
    replace_step_by_step(Cluster::init()?).await
}

/// A network link that passes heartbeats and calls at once, but needs most of a minute for a
/// megabyte.
const TRICKLE: Pass = Pass::Slowly(25_000);

/// Restarts a follower with this version, after it has missed a few large entries.
async fn fall_behind(mut cluster: Cluster) -> Result<()> {
    let proxies = Proxies::install_between(&mut cluster)?;
    cluster.start_all().await?;
    cluster.agreed().await?;
    let [leader, behind, other] = cluster.roles().await?;
    cluster.kill(behind)?;
    let missed = write_megabytes(&cluster, 1).await?;
    proxies.pass_to(behind, TRICKLE)?;
    cluster.epochd = binary("epochd")?;
    cluster.start_node(behind)?;

    becomes_unready(&cluster, behind, "has not caught up").await?;
    // Match only the start of the finding. After 10 s the node counts as stalled instead, and that
    // finding begins with the same words.
    let finding = format!("node {behind} is behind");
    eventually!(cluster.epochctl_ok(&["status"]).await?.contains(&finding));
    check_forwards(&cluster, behind).await?;
    let client = cluster.client(leader)?.without_retries();
    let refused = client
        .post("/v1/leader/transfer", &json!({"node": behind}))
        .await?;
    ensure!(refused.text.contains("did not catch up"), "{refused:?}");
    client.transfer_leader(&json!({})).await?;
    assert_eq!(cluster.leader().await?, other);

    proxies.pass(Pass::All);
    cluster.ready(behind).await?;
    ensure!(cluster.applied(behind).await? >= missed);
    status_becomes(&cluster, &[], 1).await?;
    cluster.unharmed()
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_node_that_is_behind_forwards_but_is_neither_ready_nor_a_successor() -> Result<()> {
        fall_behind(Cluster::init()?).await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_learner_that_falls_behind_by_a_few_large_entries_is_not_promoted() -> Result<()> {
        let mut cluster = Cluster::start().await?;
        let learner = cluster.join().await?;
        cluster.make_bendable()?;
        cluster.start_node(learner)?;
        becomes_unready(&cluster, learner, "is a learner").await?;
        cluster.slow_disk(learner, 3_600_000)?;
        eventually!(cluster.log_count(learner, "the flushes of this process are delayed")? > 0);
        write_megabytes(&cluster, 1).await?;
        becomes_unready(&cluster, learner, "has not caught up").await?;
        let client = cluster.leader_client().await?;
        let promote = json!({"node": learner});
        eventually!(
            client
                .post("/v1/members/promote", &promote)
                .await?
                .text
                .contains("is catching up")
        );
        cluster.kill(learner)?;
        cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn readiness_does_not_flap_under_load_on_slow_disks_and_links() -> Result<()> {
        let mut cluster = Cluster::init()?;
        cluster.make_bendable()?;
        let proxies = Proxies::install_between(&mut cluster)?;
        cluster.start_all().await?;
        let [leader, slowest, other] = cluster.roles().await?;
        let mut load = Load::start(&cluster, 8, 200).await?;
        proxies.pass(Pass::Far(Duration::from_millis(150)));
        for (id, flush_ms) in [(leader, 100), (other, 100), (slowest, 1_200)] {
            cluster.slow_disk(id, flush_ms)?;
        }
        // The slowest node must also become ready after a restart, although it never has the newest
        // entry.
        cluster.kill(slowest)?;
        cluster.start_all().await?;
        for _ in 0..50 {
            load.wait_for_grants(1).await?;
            for client in cluster.clients() {
                client
                    .without_retries()
                    .get("/readyz", &[])
                    .await?
                    .ok_text()?;
            }
        }
        load.finish(&cluster).await?;
        cluster.unharmed()
    }

    /// The link is so slow that resending one full append would outlast its time-out, and the
    /// cluster would never serve.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_new_leader_resends_nothing_to_followers_that_have_caught_up() -> Result<()> {
        let mut cluster = Cluster::init()?;
        let proxies = Proxies::install_between(&mut cluster)?;
        cluster.start_all().await?;
        write_megabytes(&cluster, 4).await?;
        cluster.agreed().await?;
        proxies.pass(TRICKLE);
        let old = cluster.leader_client().await?;
        old.transfer_leader(&json!({})).await?;
        JsonGrant::acquire(&cluster.leader_client().await?, "next").await?;
        cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_broken_link_between_followers_is_found_and_holds_up_a_restart() -> Result<()> {
        let mut cluster = Cluster::init()?;
        let proxies = Proxies::install_between(&mut cluster)?;
        cluster.start_all().await?;
        let [leader, restarted, other] = cluster.roles().await?;
        cluster.terminate(restarted).await?;
        proxies.pass_between(&cluster, other, restarted, Pass::Nothing)?;
        cluster.start_node(restarted)?;
        becomes_unready(&cluster, restarted, "do not reach each other").await?;
        wait::until("the leader reports the link", async || {
            let status = cluster.client(leader)?.cluster().await?;
            let health = &status["health"];
            ensure!(health["findings"][0]["kind"] == "link_down", "{health}");
            ensure!(health["tolerated_failures"] == 0, "{health}");
            Ok(())
        })
        .await?;
        proxies.pass(Pass::All);
        cluster.ready(restarted).await?;
        cluster.unharmed()
    }
}

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds and tools (last-release): run scripts/test long"]
    async fn a_node_is_found_behind_under_a_leader_of_the_release() -> Result<()> {
        fall_behind(of_the_release(3)?).await
    }
}
