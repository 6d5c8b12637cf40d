//! The hoarder is a client that takes more grants than one log entry can release, and then closes
//! its session or dies.

use std::time::Duration;

use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_proto::{duration, v1};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::sleep;

use crate::caller::{Caller, Connection};
use crate::cluster::OPERATOR;
use crate::recording;

/// The prefix of the hoarder's scopes.
pub(crate) const PREFIX: &str = "hoard/";
/// The number of the hoarder's calls, each of which acquires 64 scopes.
const CALLS: u64 = 24;

pub(crate) async fn hoard(caller: Caller) {
    sleep(Duration::from_millis(fastrand::u64(2_000..8_000))).await;
    let node = caller.any_node();
    let hoarding = take_and_end(caller.connection(node, OPERATOR), caller.ttl);
    drop(
        caller
            .bounded(node, caller.ttl * 2, Box::pin(hoarding))
            .await,
    );
}

async fn take_and_end(to: Connection, ttl: u64) -> tonic::Result<()> {
    let open = v1::OpenRequest {
        holder: OPERATOR.to_owned(),
        ttl: Some(duration::from_ms(ttl)),
        ..v1::OpenRequest::default()
    };
    let mut sessions = SessionServiceClient::new(to.clone());
    let session_id = sessions.open(open).await?.into_inner().session_id;
    let lock_delay = fastrand::bool().then(|| duration::from_ms(500));
    let take = |call: u64| {
        let request = v1::AcquireManyRequest {
            scopes: (0..64)
                .map(|number| format!("{PREFIX}{call}/{number}"))
                .collect(),
            session_id: session_id.clone(),
            request_id: 1 + call * 64,
            lock_delay,
            ..v1::AcquireManyRequest::default()
        };
        let mut client = EpochServiceClient::new(to.clone());
        async move { client.acquire_many(request).await.map(drop) }
    };
    stream::iter(0..CALLS)
        .map(take)
        .buffered(8)
        .try_collect::<()>()
        .await?;
    recording::with(|recording| recording.reach("a hoard"));
    if fastrand::bool() {
        sessions.close(v1::CloseRequest { session_id }).await?;
        let list = v1::ListRequest {
            prefix: PREFIX.to_owned(),
            ..v1::ListRequest::default()
        };
        let held = EpochServiceClient::new(to)
            .list(list)
            .await?
            .into_inner()
            .scopes;
        assert!(
            held.is_empty(),
            "a session that was closed still holds scopes"
        );
        recording::with(|recording| recording.reach("a hoard that is closed"));
    }
    Ok(())
}
