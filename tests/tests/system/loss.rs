//! This file tests the loss signal. A holder that is cut off learns of its loss before the scope is
//! granted again, and a connected holder is notified at once.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_core::SessionId;
use epoch_proto::v1::CloseRequest;
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::grants::wait_for;
use epoch_tests::json_client::JsonClient;
use epoch_tests::keepalive_stream::RawKeepalives;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::raw_watch::RawWatch;
use epoch_tests::{caller, clock, eventually, wait, waiter};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn holders_that_are_cut_off_signal_their_loss_before_the_next_grant() -> Result<()> {
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install(&mut cluster)?;
    cluster.start_all().await?;
    // The successors bypass the proxies.
    let client = cluster.leader_client().await?;
    let mut holders = Vec::new();
    for number in 0..10 {
        let scope = format!("loss/{number}");
        let mut holder = waiter::start(&proxies.endpoints(), "holder", &scope, 3).await?;
        holder.step("granted").await?;
        let session = client.open("successor", "10m").await?;
        let waiting = wait_for(client.clone(), scope.clone(), session);
        let successor = tokio::spawn(async { waiting.await.map(|_epoch| clock::boot_ns()) });
        eventually!(waiter::queue(&client, &scope).await? == ["successor"]);
        holders.push((scope, holder, successor));
    }
    let mut watch = RawWatch::of(&cluster, "loss/").await?;

    proxies.pass(Pass::Nothing);
    let cut_ns = clock::boot_ns();
    // Take the grants' times from the leader's events, so that they do not include the time that an
    // answer takes to arrive.
    let mut granted_ms = BTreeMap::new();
    while granted_ms.len() < holders.len() {
        let events = watch.until(|event| event.kind == "granted").await?;
        let granted = events.into_iter().filter(|event| event.kind == "granted");
        granted_ms.extend(granted.map(|event| (event.scope, event.time_ms)));
    }
    for (scope, mut holder, successor) in holders {
        let lost = holder.step("lost").await?;
        ensure!(text(&lost, "loss")?.contains("no keepalive"), "{lost}");
        ensure!((cut_ns..successor.await??).contains(&number(&lost, "lost_ns")?));
        ensure!(number(&lost, "lost_ms")? <= granted_ms[&scope]);
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn every_node_notifies_holders_of_a_loss_long_before_their_next_keepalive() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let (client, library) = (cluster.leader_client().await?, cluster.library_client()?);
    let heir = client.open("heir", "24h").await?;
    let to = heir.parse::<SessionId>()?.hash().to_string();
    for node in cluster.clients() {
        let session = client.open("holder", "24h").await?;
        let mut notified = RawKeepalives::open(caller::channel(node.url())?, None).await?;
        let mut plain = RawKeepalives::open(caller::channel(node.url())?, None).await?;
        notified.renew(&session, true).await?;
        plain.renew(&session, false).await?;
        for (request_id, path, kind, mut body) in [
            (1, "/v1/revoke", "revoked", json!({})),
            (2, "/v1/release", "released", json!({"session_id": session})),
            (
                3,
                "/v1/transfer",
                "transferred",
                json!({"session_id": session, "to": to}),
            ),
        ] {
            let scope = format!("{kind}/{}", node.url());
            body["epoch"] =
                client.acquire(&scope, &session, request_id).await?.ok()?["epoch"].take();
            body["scope"] = json!(scope);
            client.post(path, &body).await?.ok()?;
            let notice = notified.next().await?;
            let is_named = matches!(&notice.lost[..], [it] if it.scope == scope && it.kind == kind);
            ensure!(is_named && notice.ttl.is_none(), "{notice:?}");
        }
        // The plain stream must get no notice. A notice would come before this acknowledgement.
        plain.renew(&session, false).await?;
        library
            .close(CloseRequest {
                session_id: session,
            })
            .await?;
        assert_eq!(notified.next().await?.reason(), "SESSION_EXPIRED");
    }

    // The client library asks for notices, and asks again on its new stream after a failover.
    let day = Duration::from_secs(24 * 3_600);
    let session = library.open_session(&"holder".parse()?, day).await?;
    for fail_over in [false, true] {
        let grant = session.acquire(&"revoked".parse()?).await?;
        if fail_over {
            cluster.replace_leader().await?;
        }
        let revoke = json!({ "scope": "revoked" });
        cluster
            .leader_client()
            .await?
            .post("/v1/revoke", &revoke)
            .await?
            .ok()?;
        wait::bounded("the holder is notified", grant.lost()).await?;
    }
    cluster.unharmed()
}

/// Returns the remaining life of the session of the holder `dead`. Zero once it has expired.
async fn remaining(leader: &JsonClient) -> Result<Duration> {
    let listed = leader
        .get("/v1/sessions", &[("holder", "dead")])
        .await?
        .ok()?;
    let left = listed["sessions"][0]["left"].as_str();
    Ok(humantime::parse_duration(left.unwrap_or("0s"))?)
}

/// The leader stops before a restarted follower has received anything from it, as can happen during
/// a long log replay.
async fn restart_renews_no_session(planned: bool) -> Result<()> {
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install_between(&mut cluster)?;
    cluster.start_all().await?;
    let [leader, restarted, informed] = cluster.roles().await?;
    let client = cluster.client(leader)?.clone();
    client.open("dead", "10s").await?;
    cluster.kill(restarted)?;
    // Write an entry that the restarted node lacks, so that it cannot win an election. If it won
    // and were deposed before it served, TTLs could restart (see limits.md).
    let live = client.open("live", "1h").await?;
    proxies.pass_to(restarted, Pass::Nothing)?;
    eventually!(remaining(&client).await? < Duration::from_secs(3));

    cluster.start_node(restarted)?;
    eventually!(cluster.admin(restarted)?.get("/readyz", &[]).await.is_ok());
    for _ in 0..2 {
        let path = format!("/v1/sessions/{live}/keepalive");
        client.post(&path, &json!({})).await?.ok()?;
    }
    if planned {
        cluster.terminate(leader).await?;
        // The successor has no quorum, and steps down.
        eventually!(cluster.metric(informed, "epochd_is_leader").await? == 0);
        // Let the outage outlast the successor's calls to the restarted node, so that its next call
        // finds a broken connection.
        tokio::time::sleep(Duration::from_secs(2)).await;
    } else {
        cluster.kill(leader)?;
    }
    proxies.cut();
    proxies.pass(Pass::All);

    // The dead session has at most 8 s left: one and a half TTLs, less the 7 s that have passed. If
    // it had counted as renewed at the restart, it would have 11 s.
    ensure!(remaining(&cluster.leader_client().await?).await? < Duration::from_secs(9));
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_leader_killed_while_a_follower_starts_renews_no_dead_session() -> Result<()> {
    restart_renews_no_session(false).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_leader_stopped_while_a_follower_starts_renews_no_dead_session() -> Result<()> {
    restart_renews_no_session(true).await
}
