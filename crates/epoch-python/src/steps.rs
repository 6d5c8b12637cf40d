//! A grant that spans steps: resuming it for one step, and the calls that need only its handle.

use std::time::Duration;

use epoch_client::{Client, Error, Grant, GrantHandle, OpenOptions, Session, v1};
use epoch_core::{Epoch, Holder, Reason, TaskAttempt};
use epoch_proto::duration;
use pyo3::prelude::*;
use tokio::time::timeout;

use crate::cluster::SharedNativeClient;
use crate::error::ErrorDetail;

/// How long the end of a step waits until its attempt's session is closed. That session holds no
/// scope, so the close may as well finish in the background.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

pub(crate) fn parse(text: &str) -> Result<GrantHandle, ErrorDetail> {
    text.parse().map_err(ErrorDetail::usage)
}

/// Returns a handle's scope, audience and number of signatures.
#[pyfunction]
pub(crate) fn parse_handle(text: &str) -> Result<(String, Vec<String>, u32), ErrorDetail> {
    let handle = parse(text)?;
    let audience = handle.audience().to_vec();
    let signatures = handle.signatures().max(1);
    Ok((handle.scope().to_string(), audience, signatures))
}

/// Resumes a grant. For a step with an attempt, this also opens a session that holds nothing. The
/// cluster refuses or ends that session if the step has a higher attempt.
pub(crate) async fn resume(
    client: &SharedNativeClient,
    handle: &GrantHandle,
    attempt: Option<&TaskAttempt>,
) -> Result<(Grant, Option<Session>), ErrorDetail> {
    let resumed = client.client.resume_grant(handle).await;
    let grant = resumed.map_err(|error| ended_or(handle, error))?;
    let Some(attempt) = attempt else {
        return Ok((grant, None));
    };
    let holding = session_of(&client.client, handle).await?;
    if holding.task.as_deref() == Some(attempt.task.as_str()) {
        return Err(ErrorDetail::usage(format!(
            "{:?} is the task of the step that took the grant, so a retry of this step would end \
             the grant; give each step a task of its own",
            attempt.task.as_str()
        )));
    }
    let options = OpenOptions::new(grant.session().ttl());
    let open = |holder: Holder| {
        let (options, attempt) = (options.clone(), attempt.clone());
        async move { client.client.open_attempt(&holder, options, attempt).await }
    };
    let session = client.holder.open(&client.client, open).await?;
    Ok((grant, Some(session)))
}

/// Ends this process's part in a grant, and leaves the scope held.
pub(crate) async fn leave(grant: &Grant, attempt: Option<Session>) {
    let closing = tokio::spawn(async move {
        if let Some(session) = attempt {
            session.close().await.ok();
        }
    });
    // If the last keepalive finds the grant lost, the next resume reports that.
    let _ignored = tokio::join!(grant.clone().detach(), timeout(CLOSE_WAIT, closing));
    // Python may keep its `Grant` object, and with it a clone that would go on renewing.
    grant.session().leave_to_expire();
}

/// The request id, lock delay in milliseconds and metadata of the acquire that reissues a grant.
#[derive(Debug, FromPyObject)]
pub(crate) struct Reissue(u64, u64, String);

/// Moves a grant to the next epoch, if its session still holds the scope at any epoch.
pub(crate) async fn reissue(
    client: &Client,
    handle: &GrantHandle,
    Reissue(request_id, lock_delay_ms, metadata): Reissue,
) -> Result<GrantHandle, ErrorDetail> {
    let (scope, session_id) = (handle.scope().to_string(), handle.session_id().to_string());
    let grants = session_of(client, handle).await?.grants;
    // A reissue would also acquire a free scope, which others may have held since a revoke.
    if !grants.iter().any(|grant| grant.scope == scope) {
        return Err(ErrorDetail::handle_ended(handle, Reason::EpochSuperseded));
    }
    let acquire = v1::AcquireRequest {
        scope,
        session_id,
        request_id,
        reissue: true,
        lock_delay: Some(duration::from_ms(lock_delay_ms)),
        metadata,
        ..v1::AcquireRequest::default()
    };
    let granted = client.acquire(acquire).await;
    let epoch = granted.map_err(|error| ended_or(handle, error))?.epoch;
    Ok(GrantHandle::new(
        handle.session_id(),
        handle.scope().clone(),
        Epoch::new(epoch).map_err(ErrorDetail::usage)?,
        handle.audience().to_vec(),
        handle.signatures(),
    ))
}

async fn session_of(
    client: &Client,
    handle: &GrantHandle,
) -> Result<v1::SessionState, ErrorDetail> {
    let request = v1::GetSessionRequest {
        session_id: handle.session_id().to_string(),
        ..v1::GetSessionRequest::default()
    };
    let found = client.get_session(request).await;
    found.map_err(|error| ended_or(handle, error))
}

fn ended_or(handle: &GrantHandle, error: Error) -> ErrorDetail {
    match error.kind() {
        epoch_client::ErrorKind::Refused(
            reason @ (Reason::SessionExpired | Reason::EpochSuperseded | Reason::ScopeHeld),
        ) => ErrorDetail::handle_ended(handle, reason),
        _ => error.into(),
    }
}
