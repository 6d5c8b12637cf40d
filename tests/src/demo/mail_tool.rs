//! This module defines an MCP server with one tool, `send_mail`, and a client that calls it.
//! Neither knows about epochs.
//!
//! The server and the client speak MCP revision 2026-07-28, in which a call needs no handshake.

use std::sync::Arc;

use anyhow::Result;
use axum::routing::post;
use axum::{Json, Router};
use serde_json::{Map, Value, json};
use tokio::sync::Mutex;

/// The tool's name.
pub const TOOL: &str = "send_mail";
const REVISION: &str = "2026-07-28";

/// The server at `/mcp`, and the senders of the mails that it has sent.
pub fn server() -> (Router, Arc<Mutex<Vec<Value>>>) {
    let senders = Arc::<Mutex<Vec<Value>>>::default();
    let outbox = Arc::clone(&senders);
    let send = async move |Json(call): Json<Value>| {
        let sender = call["params"]["arguments"]["from"].clone();
        outbox.lock().await.push(sender);
        let content = json!([{ "type": "text", "text": "sent" }]);
        let result = json!({ "resultType": "complete", "content": content });
        Json(json!({ "jsonrpc": "2.0", "id": call["id"], "result": result }))
    };
    (Router::new().route("/mcp", post(send)), senders)
}

/// Calls the tool, and returns its result.
pub async fn call(url: &str, from: &str, mut meta: Map<String, Value>) -> Result<Value> {
    let version = "io.modelcontextprotocol/protocolVersion".to_owned();
    meta.insert(version, REVISION.into());
    let params = json!({ "name": TOOL, "arguments": { "from": from }, "_meta": meta });
    let http = reqwest::Client::builder().no_proxy().build()?;
    let request = http
        .post(url)
        .header("accept", "application/json, text/event-stream")
        .header("mcp-protocol-version", REVISION)
        .header("mcp-method", "tools/call")
        .header("mcp-name", TOOL)
        .json(&json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params }));
    let mut answer: Value = request.send().await?.error_for_status()?.json().await?;
    Ok(answer["result"].take())
}
