//! This file tests the limits of calls and connections that are open at the same time.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_proto::v1::{AcquireRequest, CloseRequest, OpenRequest};
use epoch_tests::scale;
use epoch_tests::setting::setting;
use futures::future::try_join_all;
use rustix::process::{Resource, getrlimit};

use super::raw_streams::RawStreams;
use super::{BYSTANDERS, Rig, for_each, is_over_limit};

const WAITS: u64 = 1_000_000;
const WAITS_FOR_A_SCOPE: u64 = 10_000;
const CALLS_OF_A_CONNECTION: usize = 100_000;

/// Returns the number of connections that a node allows on its client listener. The node inherits
/// this process's limit on open files.
fn client_sockets() -> Result<u64> {
    let files = getrlimit(Resource::Nofile).maximum.context("no limit")?;
    Ok((files * 3 / 4 * 3 / 4).min(16_384))
}

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn waits_whose_connections_break() -> Result<()> {
        let (mut rig, all) = (Rig::start().await?, setting("EPOCH_WAITS", WAITS)?);
        let client = &rig.client.clone();
        let open = (0..=WAITS_FOR_A_SCOPE).map(|_| scale::open(client, "waiter"));
        let (sessions, holder) = (
            try_join_all(open).await?,
            scale::open(client, "holder").await?,
        );
        let wait = |scope: u64, session: &String| AcquireRequest {
            scope: format!("queue/{scope}"),
            session_id: session.clone(),
            request_id: scope,
            wait: Duration::from_hours(1).try_into().ok(),
            ..AcquireRequest::default()
        };
        let [listener, ..] = &rig.cluster.addresses(rig.leader())?;
        let (mut connections, mut waiting) = (Vec::new(), Vec::new());
        for scope in 1..=all / WAITS_FOR_A_SCOPE {
            let current = waiting.len() / CALLS_OF_A_CONNECTION;
            if current == connections.len() {
                connections.push(RawStreams::to(listener).await?);
            }
            let streams = &connections[current];
            scale::acquire(client, &format!("queue/{scope}"), &holder, scope).await?;
            for some in sessions[1..].chunks(2_500) {
                for session in some {
                    waiting.push(
                        streams
                            .send("/epochd.v1.EpochService/Acquire", &wait(scope, session))
                            .await?,
                    );
                }
                rig.until("epochd_waits", waiting.len().try_into()?).await?;
            }
        }
        is_over_limit(
            client
                .acquire(wait(1, &sessions[0]))
                .await
                .map_err(Into::into),
        )?;
        rig.passed(&format!("{all} acquires wait")).await?;
        drop(connections);
        rig.until("epochd_waits", 0).await?;
        rig.passed("they have ended").await?;
        rig.change_leader_and_restart().await
    }

    /// The watches get 100,000 events, and do not read them.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn watches_and_other_streams() -> Result<()> {
        let mut rig = Rig::start().await?;
        let client = &rig.client.clone();
        let session_id = scale::open(client, "tenant").await?;
        let hold = async |number| {
            scale::acquire(
                client,
                &format!("watched/{number}"),
                &session_id,
                number + 1,
            )
            .await
        };
        for_each(100_000, 512, hold).await?;
        let [listener, _, admin] = &rig.cluster.addresses(rig.leader())?;
        let mut all = vec![RawStreams::to(listener).await?];
        let (mut session, mut loss_streams) = (session_id.clone(), 0);
        while let open @ 1.. = all[0]
            .get_until_refused(&format!("/v1/sessions/{session}/losses"), 64)
            .await?
        {
            (session, loss_streams) = (scale::open(client, "tenant").await?, loss_streams + open);
        }
        assert_eq!(loss_streams, client_sockets()? / 2);
        for (address, path, limit) in [
            (listener, "/v1/watch?prefix=watched/", 10_000),
            (listener, "/epochd.v1.BatchService/Call", 1_024),
            (listener, "/epochd.v1.SessionService/KeepAlive", 32_768),
            (admin, "/ui/events", 32),
        ] {
            let streams = all.push_mut(RawStreams::to(address).await?);
            if address == listener {
                streams.prove().await?;
            }
            let open = streams.get_until_refused(path, limit).await?;
            // The bystanders and this test's client may have a few of these streams open.
            ensure!(
                (limit - BYSTANDERS - 2..=limit).contains(&open),
                "{path}: {open} of {limit}"
            );
        }
        rig.passed("all streams are open").await?;
        client.close(CloseRequest { session_id }).await?;
        rig.passed("their session is closed").await?;
        drop(all);
        rig.change_leader_and_restart().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn connections() -> Result<()> {
        let mut rig = Rig::start().await?;
        let (address, mut open) = (&rig.cluster.addresses(rig.leader())?[0], Vec::new());
        // Open more connections than a node keeps as proven (an admitted call proves a connection).
        // The last connections then stay unproven, and displace each other.
        for _ in 0..client_sockets()? {
            open.push_mut(RawStreams::to(address).await?)
                .prove()
                .await?;
        }
        rig.passed(&format!("{} connections were opened", open.len()))
            .await?;
        drop(open);
        rig.change_leader_and_restart().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn commands_queued_on_the_leader() -> Result<()> {
        let mut rig = Rig::start().await?;
        let streams = RawStreams::to(&rig.cluster.addresses(rig.leader())?[0]).await?;
        let open = OpenRequest {
            holder: "tenant".to_owned(),
            ttl: Some(Duration::from_secs(1).try_into()?),
            ..OpenRequest::default()
        };
        let send = async || streams.send("/epochd.v1.SessionService/Open", &open).await;
        send().await?.await?;
        let slow_all = |ms| {
            rig.cluster
                .ids()
                .into_iter()
                .try_for_each(|id| rig.cluster.slow_disk(id, ms))
        };
        slow_all(400)?;
        let mut calls = Vec::new();
        while rig
            .cluster
            .labelled_metric(rig.leader(), "epochd_refusals_total", &["OVERLOADED"])
            .await
            .unwrap_or(0)
            == 0
        {
            ensure!(calls.len() < 500_000, "the queue does not fill");
            for _ in 0..5_000 {
                calls.push(send().await?);
            }
        }
        slow_all(0)?;
        try_join_all(calls).await?;
        rig.passed("the queue was full").await?;
        rig.until("epochd_sessions", BYSTANDERS).await?;
        rig.change_leader_and_restart().await
    }
}
