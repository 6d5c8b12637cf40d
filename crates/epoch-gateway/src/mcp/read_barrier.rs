//! Which messages wait for [the barrier before a first read](Gate::admit_read).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use crate::gate::Gate;
use crate::mcp::message::{Message, with_id};
use crate::mcp::result;
use crate::refusal::{Refusal, Result};
use crate::settings::read_text;

/// These requests only describe the server or the connection, and show no data. They always pass,
/// so that a client can connect and its language model can read a refusal. An unknown method counts
/// as a read.
const SHOW_NO_DATA: [&str; 8] = [
    "initialize",
    "logging/setLevel",
    "ping",
    "prompts/list",
    "resources/templates/list",
    "server/discover",
    "subscriptions/listen",
    "tools/list",
];

/// JSON-RPC's code for a valid request that the server cannot serve.
const INTERNAL_ERROR: i32 = -32603;

/// Succeeds if this unfenced message may be forwarded.
pub(super) async fn admit(
    gate: &Arc<Gate>,
    message: &Message,
    certificate_file: &Path,
    wait: Duration,
) -> Result<()> {
    let request = message.method.as_deref().filter(|_| !message.id.is_null());
    if request.is_none_or(|method| SHOW_NO_DATA.contains(&method)) {
        return Ok(());
    }
    let certificate = match message.own.get("certificate") {
        Some(own) => own.clone(),
        None => read_text(certificate_file).map_err(Refusal::uncertified)?,
    };
    gate.admit_read(certificate, wait).await
}

/// The response to a read that was not admitted. A tool call gets a result with `isError`, and any
/// other request a JSON-RPC error.
pub(super) fn refused(read: &Message, refusal: &Refusal) -> Bytes {
    if read.tool.is_some() {
        return with_id(&result::refused(refusal), &read.id);
    }
    let text = format!("{}: {}", refusal.reason, refusal.detail);
    let error = json!({"code": INTERNAL_ERROR, "message": text});
    let response = json!({"jsonrpc": "2.0", "id": read.id, "error": error});
    response.to_string().into()
}
