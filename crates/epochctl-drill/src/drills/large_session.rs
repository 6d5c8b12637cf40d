//! In this drill, a session with very many scopes expires. Other clients must not be affected.

use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_client::{Client, v1};
use epoch_proto::duration;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio_util::sync::CancellationToken;

use crate::launcher::wait;
use crate::load::{TTL, renew};
use crate::own::OwnCluster;
use crate::run::Run;

const SCOPES: u64 = 300_000;
const SCOPES_PER_CALL: u64 = 60;
const CALLS_AT_ONCE: usize = 8;
/// The lock delay of the large session's scopes, long enough for a leader change to happen during
/// it.
const LOCK_DELAY: Duration = Duration::from_secs(20);

/// Acquires [`SCOPES`] scopes in one session. These grants are not recorded, and lie outside the
/// prefix that the checks read.
async fn hoard(client: &Client, session: String, prefix: &str) -> Result<()> {
    let acquire = async |call: u64| {
        let first = call * SCOPES_PER_CALL + 1;
        let request = v1::AcquireManyRequest {
            scopes: (first..first + SCOPES_PER_CALL)
                .map(|number| format!("{prefix}{number}"))
                .collect(),
            session_id: session.clone(),
            request_id: first,
            lock_delay: Some(duration::from_ms(duration::ceil_ms(LOCK_DELAY))),
            ..v1::AcquireManyRequest::default()
        };
        anyhow::Ok(client.acquire_many(request).await.map(drop)?)
    };
    let calls = stream::iter(0..SCOPES / SCOPES_PER_CALL).map(Ok);
    calls.try_for_each_concurrent(CALLS_AT_ONCE, acquire).await
}

/// Waits until no scope with this prefix is held. If `delayed` is set, waits instead until no such
/// scope is in its lock delay. The time-out applies to each scope separately, so the wait fails
/// only if it makes no progress.
async fn until_none(client: &Client, prefix: &str, delayed: bool) -> Result<()> {
    let request = v1::ListRequest {
        prefix: prefix.to_owned(),
        limit: 1,
        delayed,
        ..v1::ListRequest::default()
    };
    let first = async || anyhow::Ok(client.list(request.clone()).await?.scopes.pop());
    while let Some(seen) = first().await? {
        let has_ended = async || {
            ensure!(first().await?.as_ref() != Some(&seen), "it has not");
            Ok(())
        };
        wait::until(&format!("{} ends", seen.scope), has_ended).await?;
    }
    Ok(())
}

pub(super) async fn expires(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let prefix = format!("hoard/{}/", run.new_scope("large")?);
    let session = run.caller.open(TTL).await?;
    let stop = CancellationToken::new();
    let hoarding = async {
        let _stops = stop.clone().drop_guard();
        hoard(run.client(), session.id.to_string(), &prefix).await
    };
    tokio::try_join!(hoarding, renew(session.clone(), stop.clone()))?;
    let leadership @ (_, leader) = own.leadership().await?;
    run.log
        .fault(format!("a session with {SCOPES} scopes expires"));
    run.log.expect(
        "its grants end",
        until_none(run.client(), &prefix, false).await,
    )?;
    own.expect_no_election(leadership).await?;
    run.log
        .fault(format!("leader {leader} is killed during their lock delay"));
    own.kill(leader)?;
    own.expect_leader_besides(leader).await?;
    run.expect_grants("grants resume").await?;
    let leadership = own.leadership().await?;
    run.log.expect(
        "the lock delays end",
        until_none(run.client(), &prefix, true).await,
    )?;
    own.expect_no_election(leadership).await?;
    own.recover(format!("the scopes are free, and node {leader} is back"))
        .await
}
