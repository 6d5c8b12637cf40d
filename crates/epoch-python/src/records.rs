//! Reading and writing records. Each ticket is answered with JSON, in the form of the HTTP API.

use std::time::Duration;

use epoch_client::{RecordOptions, v1};
use epoch_core::IntentId;
use pyo3::prelude::*;
use serde_json::json;

use crate::client::NativeClient;
use crate::error::ErrorDetail;
use crate::lease::NativeLease;
use crate::runtime::Ticket;

/// The attributes of `epochd._arguments.RecordWrite`.
#[derive(FromPyObject)]
pub(crate) struct RecordWrite {
    /// The value to write. `None` deletes the record.
    value: Option<Vec<u8>>,
    ttl_ms: Option<u64>,
    intent: Option<String>,
    expected_revision: Option<u64>,
}

#[pyfunction]
pub(crate) fn get_record(
    client: &NativeClient,
    scope: String,
    ticket: Ticket,
) -> Result<(), ErrorDetail> {
    let cluster = client.0.get()?.client.clone();
    client.answer_with_json(ticket, async move {
        Ok(json!(
            cluster.record_get(v1::GetRecordRequest { scope }).await?
        ))
    })
}

#[pyfunction]
pub(crate) fn list_records(
    client: &NativeClient,
    prefix: String,
    ticket: Ticket,
) -> Result<(), ErrorDetail> {
    let cluster = client.0.get()?.client.clone();
    let request = v1::ListRecordsRequest {
        prefix,
        ..v1::ListRecordsRequest::default()
    };
    client.answer_with_json(ticket, async move {
        Ok(json!(cluster.list_all(request).await?))
    })
}

#[pyfunction]
pub(crate) fn write_record(
    client: &NativeClient,
    lease: &NativeLease,
    write: RecordWrite,
    ticket: Ticket,
) -> Result<(), ErrorDetail> {
    let grant = lease.grant()?.clone();
    let intent_id = write.intent.as_deref().map(IntentId::parse).transpose();
    let options = RecordOptions {
        expected_revision: write.expected_revision,
        intent_id: intent_id.map_err(ErrorDetail::usage)?,
    };
    client.answer_with_json(ticket, async move {
        let Some(value) = write.value else {
            let done = grant.delete_record(options).await?;
            return Ok(json!({
                "revision": done.revision,
                "replayed": done.replayed,
                "deleted": done.deleted,
            }));
        };
        let done = match write.ttl_ms.map(Duration::from_millis) {
            Some(ttl) => grant.put_record_with_ttl(value, ttl, options).await?,
            None => grant.put_record(value, options).await?,
        };
        Ok(json!({"revision": done.revision, "replayed": done.replayed}))
    })
}
