//! Reading who holds which scopes. Each ticket is answered with JSON, in the form of the HTTP API.

use epoch_client::v1;
use pyo3::prelude::*;
use serde_json::json;

use crate::client::NativeClient;
use crate::error::ErrorDetail;
use crate::runtime::Ticket;

#[pyfunction]
pub(crate) fn get_scope(
    client: &NativeClient,
    scope: String,
    ticket: Ticket,
) -> Result<(), ErrorDetail> {
    let cluster = client.0.get()?.client.clone();
    // Python shows no queue, and a limit of 0 would mean 100.
    let request = v1::GetRequest {
        scope,
        queue_limit: 1,
    };
    client.answer_with_json(
        ticket,
        async move { Ok(json!(cluster.get(request).await?)) },
    )
}

#[pyfunction]
pub(crate) fn list_scopes(
    client: &NativeClient,
    prefix: String,
    ticket: Ticket,
) -> Result<(), ErrorDetail> {
    let cluster = client.0.get()?.client.clone();
    let request = v1::ListRequest {
        prefix,
        readable_only: true,
        ..v1::ListRequest::default()
    };
    client.answer_with_json(ticket, async move {
        Ok(json!(cluster.list_all(request).await?))
    })
}
