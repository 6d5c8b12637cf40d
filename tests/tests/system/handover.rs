//! This file tests planned leader changes, by an operator and by SIGTERM.

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, LeaderChange, array, number};
use epoch_tests::load::Load;
use serde_json::json;

const TRANSFER: &str = "/v1/leader/transfer";
/// A message that is logged after a transfer, and never after an election.
const TRANSFERRED: &str = "the leadership was handed on";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn transfers_and_sigterm_move_the_leadership_under_load() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut load = Load::start(&cluster, 16, 200).await?;
    let mut transfers = 0;
    for _ in 0..2 {
        let old = cluster.leader().await?;
        cluster.change_leader(LeaderChange::Terminate).await?;
        transfers += cluster.log_count(old, TRANSFERRED)?;
        cluster.start_all().await?;
        load.wait_for_grants(50).await?;
    }
    // Require only one of the two stops to transfer the leadership. On a machine that stalls, an
    // election can be quicker than the transfer.
    ensure!(transfers > 0, "only elections replaced the stopped leaders");

    let [leader, one, other] = cluster.roles().await?;
    for to in [one, other, leader] {
        // The node forwards the first call as a follower, and answers the second call as the
        // leader.
        let (client, request) = (cluster.client(to)?, json!({ "node": to }));
        assert_eq!(client.transfer_leader(&request).await?["leader"], to);
        assert_eq!(
            client.post(TRANSFER, &request).await?.ok()?["transferred"],
            false
        );
        load.wait_for_grants(50).await?;
    }
    let client = cluster.client(leader)?;
    let moved = client.transfer_leader(&json!({})).await?;
    assert_ne!(number(&moved, "leader")?, leader);
    load.finish(&cluster).await?;
    let audit = client.get("/v1/audit", &[]).await?.ok()?;
    let records = array(&audit, "records")?.iter();
    ensure!(
        records
            .filter(|it| it["action"] == "leader-transfer")
            .count()
            >= 4
    );
    cluster.agreed().await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn without_a_successor_a_transfer_is_refused_and_sigterm_just_stops() -> Result<()> {
    let (cluster, single) = (Cluster::start(), Cluster::init_nodes(1, &[])?.started());
    let (mut cluster, mut single) = tokio::try_join!(cluster, single)?;
    let [leader, stopped, other] = cluster.roles().await?;
    ensure!(cluster.terminate(stopped).await?.success());
    for (client, request, why) in [
        (
            cluster.client(other)?,
            json!({"node": 9}),
            "there is no node 9",
        ),
        (
            cluster.client(other)?,
            json!({"node": stopped}),
            "does not answer",
        ),
        (single.client(1)?, json!({}), "no other voter"),
    ] {
        let refused = client.post(TRANSFER, &request).await?;
        ensure!(
            refused.reason() == Some("INVALID_ARGUMENT") && refused.text.contains(why),
            "{refused:?}"
        );
    }
    for id in [other, leader] {
        ensure!(cluster.terminate(id).await?.success());
        assert_eq!(cluster.log_count(id, TRANSFERRED)?, 0);
    }
    ensure!(single.terminate(1).await?.success());
    single.unharmed()?;
    cluster.unharmed()
}
