//! This module defines an API and an MCP server that give each row's answers, and record its
//! effects.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use axum::{Json, Router};
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::table::{ROUTES, Row};

#[derive(Default)]
struct Script {
    answers: VecDeque<String>,
    effects: Vec<String>,
    /// The answer to each idempotency key.
    keys: BTreeMap<String, String>,
}

#[derive(Clone)]
pub(super) struct Upstream(Arc<Mutex<BTreeMap<String, Script>>>);

impl Upstream {
    pub(super) fn new(rows: &[Row]) -> Self {
        let script = |row: &Row| Script {
            answers: row.answers.clone().into(),
            ..Script::default()
        };
        let scripts = rows.iter().map(|row| (row.id.clone(), script(row)));
        Self(Arc::new(Mutex::new(scripts.collect())))
    }

    pub(super) fn router(&self) -> Router {
        Router::new()
            .route("/mcp", post(serve_tools))
            .route("/{route}", post(serve_api))
            .with_state(self.clone())
    }

    pub(super) fn effects(&self, row: &str) -> Vec<String> {
        self.0.lock()[row].effects.clone()
    }

    /// Returns `ok`, or an error's code.
    fn act(&self, call: &Value, key: Option<&str>) -> String {
        let text = |name: &str| call[name].as_str().expect("a row's call");
        let mut scripts = self.0.lock();
        let script = scripts.get_mut(text("row")).expect("a row");
        if let Some(known) = key.and_then(|key| script.keys.get(key)) {
            return known.clone();
        }
        let answer = script.answers.pop_front();
        let answer = answer.as_deref().unwrap_or("ok");
        if answer == "ok" || answer.starts_with('+') {
            script.effects.push(text("content").to_owned());
        }
        let answer = answer.trim_start_matches('+').to_owned();
        if let Some(key) = key {
            script.keys.insert(key.to_owned(), answer.clone());
        }
        answer
    }
}

async fn serve_api(
    State(upstream): State<Upstream>,
    Path(route): Path<String>,
    headers: HeaderMap,
    body: String,
) -> StatusCode {
    let key = headers.get("idempotency-key").filter(|_| route == "keyed");
    let key = key.and_then(|key| key.to_str().ok());
    match &*upstream.act(&body.parse().expect("JSON"), key) {
        "ok" => StatusCode::OK,
        status => status.parse().expect("a status"),
    }
}

/// An MCP server that speaks revision 2026-07-28.
async fn serve_tools(State(upstream): State<Upstream>, Json(request): Json<Value>) -> Response {
    let mut response = json!({ "jsonrpc": "2.0", "id": request["id"] });
    let mut result = match request["method"].as_str() {
        Some("server/discover") => json!({
            "supportedVersions": ["2026-07-28"],
            "capabilities": { "tools": {} },
            "serverInfo": { "name": "table", "version": "1" },
            "ttlMs": 0,
            "cacheScope": "private",
        }),
        Some("tools/list") => {
            let schema = json!({ "type": "object" });
            let tools = ROUTES.map(|(name, _)| json!({ "name": name, "inputSchema": schema }));
            json!({ "tools": tools, "ttlMs": 0, "cacheScope": "private" })
        }
        Some("tools/call") => match &*upstream.act(&request["params"]["arguments"], None) {
            "ok" => json!({ "content": [] }),
            "isError" => json!({ "content": [], "isError": true }),
            code => {
                let code: i32 = code.parse().expect("a JSON-RPC error");
                response["error"] = json!({ "code": code, "message": "as the row says" });
                return Json(response).into_response();
            }
        },
        _ => return StatusCode::ACCEPTED.into_response(),
    };
    result["resultType"] = "complete".into();
    response["result"] = result;
    Json(response).into_response()
}
