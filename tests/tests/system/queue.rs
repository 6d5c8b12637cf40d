//! This file tests that waiters are served in order, despite dead waiters, killed leaders and
//! broken connections.

use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::{AcquireRequest, Event};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::grants::{JsonGrant, wait_for};
use epoch_tests::json_client::JsonClient;
use epoch_tests::keepalive_stream::RawKeepalives;
use epoch_tests::raw_watch::RawWatch;
use epoch_tests::{clock, eventually, wait, waiter};
use serde_json::json;
use tokio::task::JoinSet;
use tonic::Code;
use tonic::transport::Endpoint;

const SCOPE: &str = "queue/scope";
const TTL: Duration = Duration::from_secs(5);
/// The time to commit an expiry and answer a grant, with a wide margin. It is less than a TTL.
const SERVED_WITHIN: Duration = Duration::from_secs(3);

/// Reads up to the grant of epoch `last`. Returns the holders that were granted the scope, in order.
async fn grantees(watch: &mut RawWatch, last: u64) -> Result<Vec<String>> {
    let mut events = watch.until(|event| event.epoch == last).await?;
    events.retain(|event| event.kind == "granted");
    ensure!(events.is_sorted_by(|a, b| a.epoch < b.epoch), "{events:?}");
    Ok(events.into_iter().filter_map(|it| it.holder).collect())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn waiters_keep_their_order_over_a_failover_and_dead_ones_cost_one_ttl() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut watch = RawWatch::of(&cluster, SCOPE).await?;
    let client = cluster.leader_client().await?;
    let first = JsonGrant::acquire(&client, SCOPE).await?;
    let names = ["dead-1", "dead-2", "dead-3", "live-1", "live-2", "live-3"];
    let mut waiters = Vec::new();
    for name in names {
        waiters.push(waiter::start(&cluster.endpoints(), name, SCOPE, TTL.as_secs()).await?);
        eventually!(waiter::queue(&client, SCOPE).await? == names[..waiters.len()]);
    }
    cluster.replace_leader().await?;
    assert_eq!(waiter::queue(&client, SCOPE).await?, names);

    for dead in waiters.drain(..3) {
        dead.kill().await?;
    }
    first.release(&client).await?;
    let (released, mut last) = (clock::boot(), 0);
    for waiter in &mut waiters {
        last = number(&waiter.step("granted").await?, "epoch")?;
        waiter.tell("release").await?;
    }
    ensure!(clock::since(released) < TTL + SERVED_WITHIN);
    let mut grantees = grantees(&mut watch, last).await?;
    grantees.retain(|holder| holder.starts_with("live"));
    assert_eq!(grantees, names[3..]);
    cluster.unharmed()
}

/// Joins a scope's queue as `cut`, and then drops the call's connection. Returns the session.
async fn cut_off_wait(client: &JsonClient, scope: &str) -> Result<String> {
    let session = client.open("cut", "10m").await?;
    let call = tokio::spawn(wait_for(client.clone(), scope.to_owned(), session.clone()));
    eventually!(waiter::queue(client, scope).await? == ["cut"]);
    call.abort();
    ensure!(call.await.is_err(), "the call was answered");
    Ok(session)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_wait_that_was_cut_off_is_resumed_by_its_request_id() -> Result<()> {
    const CLAIMED: &str = "queue/claimed";
    const UNCLAIMED: &str = "queue/unclaimed";
    let mut cluster = Cluster::start().await?;
    let (one, two) = (cluster.client(1)?.clone(), cluster.client(2)?.clone());

    // A wait that is resumed on another node keeps its place ahead of a later waiter.
    let mut watch = RawWatch::of(&cluster, SCOPE).await?;
    let first = JsonGrant::acquire(&one, SCOPE).await?;
    let cut = cut_off_wait(&one, SCOPE).await?;
    let later = two.open("later", "10m").await?;
    let later = tokio::spawn(wait_for(two.clone(), SCOPE.to_owned(), later));
    eventually!(waiter::queue(&one, SCOPE).await? == ["cut", "later"]);
    let resumed = wait_for(two, SCOPE.to_owned(), cut.clone());
    let (epoch, ()) = tokio::try_join!(resumed, first.release(&one))?;
    one.release(SCOPE, &cut, epoch).await?.ok()?;
    assert_eq!(
        grantees(&mut watch, later.await??).await?,
        ["holder", "cut", "later"]
    );

    // `/v1/acquire-many` also claims a grant that was made while its waiter was disconnected, so
    // the leader does not release that grant as unclaimed.
    let mut watch = RawWatch::of(&cluster, UNCLAIMED).await?;
    let before_claimed = JsonGrant::acquire(&one, CLAIMED).await?;
    let before_unclaimed = JsonGrant::acquire(&one, UNCLAIMED).await?;
    let session = cut_off_wait(&one, CLAIMED).await?;
    cut_off_wait(&one, UNCLAIMED).await?;
    // Replace the leader, so that no open call is attached to either wait.
    cluster.replace_leader().await?;
    before_claimed.release(&one).await?;
    let many = json!({ "scopes": [CLAIMED], "session_id": session, "request_id": 1 });
    let answer = one.post("/v1/acquire-many", &many).await?.ok()?;
    // The unclaimed scope is granted after the claimed one. So once the leader has released it, the
    // deadline for claiming has passed for both grants.
    before_unclaimed.release(&one).await?;
    watch
        .until(|it: &Event| it.kind == "released" && it.holder() == "cut")
        .await?;
    assert_eq!(
        one.scope(CLAIMED).await?["epoch"],
        number(&answer["grants"][0], "epoch")?
    );
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn thousands_of_waits_on_one_connection_block_no_other_call() -> Result<()> {
    /// Many times the number of streams that HTTP/2 servers commonly allow on one connection.
    const WAITS: u64 = 5_056;
    let mut cluster = Cluster::start().await?;
    let [leader, follower, _] = cluster.roles().await?;
    let (leader, follower) = (cluster.client(leader)?, cluster.client(follower)?);
    let holder = leader.open("holder", "10m").await?;
    let scopes: Vec<String> = (0..WAITS).map(|number| format!("many/{number}")).collect();
    for (request_id, scopes) in (1..).step_by(64).zip(scopes.chunks(64)) {
        let body = json!({ "scopes": scopes, "session_id": holder, "request_id": request_id });
        leader.post("/v1/acquire-many", &body).await?.ok()?;
    }
    let session = follower.open("waiter", "10m").await?;
    let channel = Endpoint::from_shared(follower.url().to_owned())?.connect_lazy();
    let acquire = |scope, request_id| {
        let request = AcquireRequest {
            scope,
            session_id: session.clone(),
            request_id,
            wait: wait::BOUND.try_into().ok(),
            ..AcquireRequest::default()
        };
        let mut client = EpochServiceClient::new(channel.clone());
        async move {
            // Unavailable means that the leader is changing.
            while let Err(status) = client.acquire(request.clone()).await {
                ensure!(status.code() == Code::Unavailable, "{status}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Ok(())
        }
    };
    let mut waits = JoinSet::new();
    for (request_id, scope) in (1..).zip(scopes) {
        waits.spawn(acquire(scope, request_id));
        // Send the waits in steps, because on a small machine a single burst could depose the
        // leader.
        if request_id % 512 == 0 || request_id == WAITS {
            let listed = async || {
                leader
                    .get("/v1/sessions", &[("holder", "waiter")])
                    .await?
                    .ok()
            };
            eventually!(listed().await?["sessions"][0]["waits"] == request_id);
        }
    }
    wait::bounded("a free scope is granted", acquire("free".into(), WAITS + 1)).await??;
    RawKeepalives::open(channel, None)
        .await?
        .renew(&session, false)
        .await?;
    ensure!(waits.try_join_next().is_none(), "a wait has ended");
    waits.shutdown().await;
    cluster.unharmed()
}
