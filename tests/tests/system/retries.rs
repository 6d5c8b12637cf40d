//! This file tests that a request id gets only one epoch, even after a lost answer, or after
//! thousands of retries without a quorum.

mod clusters;
mod late;
mod one_call;
pub(crate) mod records;
mod relay;
mod release;
mod removals;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::grants::JsonGrant;
use epoch_tests::json_client::JsonClient;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::raw_watch::RawWatch;
use epoch_tests::setting::setting;
use epoch_tests::{eventually, wait};
use futures::future::try_join_all;

const SCOPE: &str = "retries/scope";

/// Checks that every node answers request 1 with `epoch`, and that the watch has seen no other
/// grant. Leaves the scope free.
async fn check_one_epoch(
    cluster: &Cluster,
    mut watch: RawWatch,
    session: &str,
    epoch: u64,
) -> Result<()> {
    for node in cluster.clients() {
        assert_eq!(node.acquire(SCOPE, session, 1).await?.ok()?["epoch"], epoch);
    }
    let client = cluster.leader_client().await?;
    client.release(SCOPE, session, epoch).await?.ok()?;
    let next = JsonGrant::acquire(&client, SCOPE).await?;
    let events = watch.until(|event| event.epoch == next.epoch).await?;
    let events: Vec<_> = events.iter().map(|it| (&*it.kind, it.epoch)).collect();
    assert_eq!(
        events,
        [
            ("granted", epoch),
            ("released", epoch),
            ("granted", next.epoch)
        ]
    );
    next.release(&client).await?;
    // The next watch must start after this release, on any node.
    cluster.agreed().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn every_node_repeats_an_answer_that_was_lost_after_the_grant() -> Result<()> {
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install(&mut cluster)?;
    cluster.start_all().await?;
    let direct = cluster.leader_client().await?;
    // The leader answers one of these calls itself, and followers forward the others.
    for id in cluster.ids() {
        let watch = RawWatch::of(&cluster, SCOPE).await?;
        let session = direct.open("worker", "10m").await?;
        let proxied = JsonClient::new(proxies.address(id)?)?;
        proxies.pass(Pass::Requests);
        let cut = async {
            let granted = async || number(&direct.scope(SCOPE).await?, "epoch");
            let epoch = wait::until("the scope is granted", granted).await;
            proxies.cut();
            epoch
        };
        let (answer, epoch) = tokio::join!(proxied.acquire(SCOPE, &session, 1), cut);
        ensure!(answer.is_err(), "the answer was not lost");
        check_one_epoch(&cluster, watch, &session, epoch?).await?;
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_minority_serves_nothing_and_retries_to_it_spend_at_most_one_epoch() -> Result<()> {
    const CONNECTIONS: u64 = 32;
    let retries = setting("EPOCH_RETRIES", 3_200)?;
    let mut cluster = Cluster::start().await?;
    let [leader, followers @ ..] = cluster.roles().await?;
    let watch = RawWatch::of(&cluster, SCOPE).await?;
    let patient = cluster.client(leader)?.clone();
    let (client, session) = (
        patient.without_retries(),
        patient.open("worker", "1h").await?,
    );
    let grants_before = cluster.metric(leader, "epochd_grants_total").await?;
    for id in followers {
        cluster.kill(id)?;
    }
    try_join_all((0..CONNECTIONS).map(|_| async {
        for _ in 0..retries / CONNECTIONS {
            let refused = client.acquire(SCOPE, &session, 1).await?;
            let is_unavailable = matches!(refused.reason(), Some("NO_QUORUM" | "NO_LEADER"));
            ensure!(refused.status == 503 && is_unavailable, "{refused:?}");
        }
        Ok(())
    }))
    .await?;
    assert_eq!(
        client.get("/v1/scope", &[("scope", SCOPE)]).await?.status,
        503
    );
    eventually!(client.get("/readyz", &[]).await?.status == 503);
    assert_eq!(client.get("/livez", &[]).await?.status, 200);

    // More retries are under way while the quorum returns.
    let retrying = try_join_all((0..CONNECTIONS).map(|_| patient.acquire(SCOPE, &session, 1)));
    let (answers, ()) = tokio::try_join!(retrying, cluster.start_all())?;
    let epoch = number(&answers[0].body, "epoch")?;
    ensure!(answers.iter().all(|answer| answer.body["epoch"] == epoch));
    eventually!(cluster.metric(leader, "epochd_grants_total").await? == grants_before + 1);
    check_one_epoch(&cluster, watch, &session, epoch).await?;
    cluster.unharmed()
}
