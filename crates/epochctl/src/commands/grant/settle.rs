//! Finds out whether a release has worked although its answer was lost.
//!
//! If a waiter gets the scope between the release and its retry, the retry is refused as if the grant
//! had been revoked. The release has worked if the session held the grant before, and the history shows
//! the grant as released: no other session could have released it.

use std::time::Duration;

use epoch_client::Client;
use epoch_core::Reason;
use epoch_proto::v1::{self, ReleaseRequest, ReleaseResponse};
use tokio::time::timeout;

use crate::commands::history::search;
use crate::exit::CliResult;
use crate::output::remark;

/// The time limit for checking the grant before the release. It is short, because other sessions may be
/// waiting for the scope.
const LOOK_WITHIN: Duration = Duration::from_secs(2);

pub(super) async fn release(
    client: &Client,
    request: ReleaseRequest,
) -> CliResult<ReleaseResponse> {
    let was_held = is_held(client, request.clone()).await;
    let error = match client.release(request.clone()).await {
        Ok(answer) => return Ok(answer),
        Err(error) => error,
    };
    if has_ended(error.reason()) && error.outcome_unknown() {
        match (was_held, ended_by_release(client, request).await) {
            (Some(true), Some(true)) => return Ok(ReleaseResponse { released: true }),
            (Some(false), _) | (_, Some(false)) => {}
            _ => remark("an unanswered request may have released it: see `epochctl history`"),
        }
    }
    Err(error.into())
}

fn has_ended(reason: Option<Reason>) -> bool {
    matches!(
        reason,
        Some(Reason::EpochSuperseded | Reason::SessionExpired)
    )
}

/// Whether the session holds the grant. `None` if the check fails.
async fn is_held(client: &Client, request: ReleaseRequest) -> Option<bool> {
    // Certify is the only suitable call for this check. Reading the scope needs the permission `read`.
    // Reading the session would mark its other grants as claimed, so that they would not be released as
    // unclaimed.
    let certifying = client.certify(v1::CertifyRequest {
        scope: request.scope,
        epoch: request.epoch,
        session_id: request.session_id,
        ..v1::CertifyRequest::default()
    });
    match timeout(LOOK_WITHIN, certifying).await.ok()? {
        Ok(_certificate) => Some(true),
        Err(error) => has_ended(error.reason()).then_some(false),
    }
}

/// Whether the history shows that a release ended the grant. `None` if the history cannot be read, or
/// does not show the grant's end.
async fn ended_by_release(client: &Client, request: ReleaseRequest) -> Option<bool> {
    let of_grant = v1::ListHistoryRequest {
        scope: request.scope,
        epoch: Some(request.epoch),
        ..v1::ListHistoryRequest::default()
    };
    let history = search::grants(client, of_grant, 1).await.ok()?.list;
    Some(history.grants.first()?.cause.as_deref()? == "released")
}
