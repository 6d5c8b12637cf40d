//! Finds out whether a release has worked although its answer was lost.
//!
//! If a waiter gets the scope meanwhile, the retry is refused like the release of a revoked grant. Only
//! the history tells the two apart.

use std::time::Duration;

use epoch_client::Client;
use epoch_core::Reason;
use epoch_proto::health::CLOCKS_APART_MS_MAX;
use epoch_proto::v1::{self, ReleaseRequest, ReleaseResponse};
use tokio::time::Instant;

use crate::exit::CliResult;
use crate::history::search;
use crate::output::note;

pub(super) async fn release(
    client: &Client,
    request: ReleaseRequest,
) -> CliResult<ReleaseResponse> {
    let begun = Instant::now();
    let error = match client.release(request.clone()).await {
        Ok(answer) => return Ok(answer),
        Err(error) => error,
    };
    let has_ended = matches!(
        error.reason(),
        Some(Reason::EpochSuperseded | Reason::SessionExpired)
    );
    if has_ended && error.outcome_unknown() {
        match has_released(client, request, begun).await {
            Some(true) => return Ok(ReleaseResponse { released: true }),
            Some(false) => {}
            None => note("an unanswered attempt may have released it: see `epochctl history`"),
        }
    }
    Err(error.into())
}

/// Whether the command that began at `begun` has released the grant. `None` if that cannot be told.
async fn has_released(client: &Client, request: ReleaseRequest, begun: Instant) -> Option<bool> {
    let of_grant = v1::ListHistoryRequest {
        scope: request.scope.clone(),
        epoch: Some(request.epoch),
        ..v1::ListHistoryRequest::default()
    };
    let history = search::grants(client, of_grant, 1).await.ok()?.list;
    let grant = history.grants.first()?;
    if grant.cause.as_deref() != Some("released") {
        return Some(false);
    }
    // The two times may be from different nodes.
    let ago_ms = history.now_ms.saturating_sub(grant.end_ms?);
    if Duration::from_millis(ago_ms.saturating_sub(CLOCKS_APART_MS_MAX)) > begun.elapsed() {
        return None;
    }

    // The caller may have named another holder's epoch, or a stale one of a scope that it holds again.
    let session = client.get_session(v1::GetSessionRequest {
        session_id: request.session_id,
        limit: 1,
        page: None,
    });
    let session = session.await.ok()?;
    if grant.holder != Some(session.holder) {
        return Some(false);
    }
    let scope = client.get(v1::GetRequest {
        scope: request.scope,
        queue_limit: 0,
    });
    let holds_it = scope.await.ok()?.session == Some(session.session);
    (!holds_it).then_some(true)
}
