//! A grant that spans steps: resuming it for one step, and the calls that need only its handle.

use epoch_client::{Client, ErrorKind, Grant, GrantHandle, Step};
use epoch_core::{AttemptNumber, Holder, Reason, StepNumber};
use epoch_proto::v1::KeepAliveRequest;
use pyo3::prelude::*;

use crate::error::ErrorDetail;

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

/// The attributes of `_Step` in `_native.pyi`.
#[derive(Debug, FromPyObject)]
pub(crate) struct StepArguments {
    number: u64,
    attempt: Option<u64>,
    beside_from: Option<u64>,
    given_up: Vec<u64>,
    holder: Option<String>,
    metadata: Option<String>,
}

impl StepArguments {
    pub(crate) fn parse(&self) -> Result<Step, ErrorDetail> {
        let step = |number: u64| StepNumber::new(number).map_err(ErrorDetail::usage);
        let given_up: Result<Vec<_>, _> = self.given_up.iter().copied().map(step).collect();
        let attempt = self.attempt.map(AttemptNumber::new).transpose();
        let holder = self.holder.as_deref().map(Holder::parse).transpose();
        let step = Step::new(step(self.number)?)
            .attempt(attempt.map_err(ErrorDetail::usage)?)
            .beside_from(self.beside_from.map(step).transpose()?)
            .given_up(given_up?)
            .holder(holder.map_err(ErrorDetail::usage)?);
        Ok(match &self.metadata {
            Some(metadata) => step.metadata(metadata.as_str()),
            None => step,
        })
    }
}

pub(crate) async fn resume(
    client: &Client,
    handle: &GrantHandle,
    step: Step,
) -> Result<Grant, ErrorDetail> {
    let resumed = client.resume_step(handle, step).await;
    resumed.map_err(|error| match error.kind() {
        ErrorKind::Refused(reason @ (Reason::SessionExpired | Reason::EpochSuperseded)) => {
            ErrorDetail::handle_ended(handle, reason)
        }
        _ => error.into(),
    })
}

/// Sends one keepalive for a handle's session. Returns false if its grant has ended.
pub(crate) async fn renew(client: &Client, handle: &GrantHandle) -> Result<bool, ErrorDetail> {
    let request = KeepAliveRequest {
        session_id: handle.session_id().to_string(),
        // This is the digest of no grants. A session outlives the revoke of its grant.
        grants: Some("0".repeat(16)),
        ..KeepAliveRequest::default()
    };
    match client.keepalive(request).await {
        Ok(answer) => Ok(answer.grants_differ),
        Err(error) if error.reason() == Some(Reason::SessionExpired) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Ends this process's part in a grant, and leaves the scope held.
pub(crate) async fn leave(grant: &Grant) {
    // If the last keepalive finds the grant lost, the next resume reports that.
    let _ignored = grant.clone().detach().await;
    // Python may keep its `Grant` object, and with it a clone that would go on renewing.
    grant.session().leave_to_expire();
}
