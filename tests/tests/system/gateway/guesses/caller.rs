//! Makes a row's calls through the Rust library, or with nothing but a certificate.

use std::io::{self, Write};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use epoch_client::{Client, Error, GatewayLayer, Grant, Reason};
use epoch_launcher::gateway::LocalGateway;
use http::{HeaderMap, Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tower::{Layer as _, ServiceExt as _, service_fn};
use tracing::Level;
use tracing::subscriber::DefaultGuard;

use super::table::{Call, Row};
use crate::gateway::process::http;

const REVISION: &str = "2026-07-28";
/// An intent id in the form of a task's intent. The Rust library has no function that makes one.
const TASK_INTENT: &str = "task:0123456789abcdef0123456789abcdef:step";
/// Part of the gateway's advice on how to send a failed call again.
const REOPEN: &str = "epoch-gateway reopen";

#[derive(Clone, Default)]
pub(super) struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) enum Caller {
    Bare,
    Library(Log),
}

/// An answer other than a refusal, with the marks that the gateway has added to it.
struct Answer {
    is_error: bool,
    is_replay: bool,
    is_guessed: bool,
    detail: String,
}

impl Caller {
    /// A caller that uses the library. It collects this thread's warnings until the guard is
    /// dropped.
    pub(super) fn library() -> (Self, DefaultGuard) {
        let log = Log::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_max_level(Level::WARN);
        let subscriber = subscriber.with_writer(move || writer.clone()).finish();
        let guard = tracing::subscriber::set_default(subscriber);
        (Self::Library(log), guard)
    }

    /// Makes the row's calls, and returns the word for each call's answer.
    pub(super) async fn run(
        &self,
        client: &Client,
        gateway: &LocalGateway,
        row: &Row,
    ) -> Result<Vec<String>> {
        let (holder, ttl) = ("worker".parse()?, Duration::from_secs(3_600));
        let session = client.open_session(&holder, ttl).await?;
        let mut told = Vec::new();
        for block in row.attempts.iter().flatten() {
            let grant = session.acquire(&block.scope.parse()?).await?;
            for call in &block.calls {
                let word = match (call.loses_request, row.is_tool) {
                    (true, _) => String::new(),
                    (false, true) => self.call_tool(gateway, &grant, row, call).await?,
                    (false, false) => self.post(gateway, &grant, row, call).await?,
                };
                let is_lost = call.loses_request || call.loses_answer;
                told.push(if is_lost { "lost".to_owned() } else { word });
            }
            grant.release().await?;
        }
        Ok(told)
    }

    async fn post(
        &self,
        gateway: &LocalGateway,
        grant: &Grant,
        row: &Row,
        call: &Call,
    ) -> Result<String> {
        let mut request = Request::post(gateway.url(&format!("/{}", row.route)));
        if let Some(intent) = intent_of(call) {
            request = request.header("idempotency-key", intent);
        }
        if let Some((name, value)) = &call.header {
            request = request.header(name, value);
        }
        let body = content_of(row, call).to_string();
        let client = http().build()?;
        let service = service_fn(move |request: Request<String>| {
            let sent = request.try_into().map(|request| client.execute(request));
            async { sent?.await.map(Response::from) }
        });
        let response = if let Self::Bare = self {
            let request = request.header("epoch-certificate", &*grant.certificate());
            service.oneshot(request.body(body)?).await?
        } else {
            let fenced = GatewayLayer::new(&gateway.url(""), grant)?.layer(service);
            match fenced.oneshot(request.body(body)?).await {
                Ok(response) => response,
                Err(error) => return Ok(word_of_error(&error)),
            }
        };
        let headers = response.headers();
        if headers.contains_key("epoch-reason") {
            return Ok(word_of_reason(header(headers, "epoch-reason")));
        }
        Ok(self.word_of(&Answer {
            is_error: !response.status().is_success(),
            is_replay: header(headers, "idempotent-replayed") == "true",
            is_guessed: header(headers, "epoch-guessed") == "true",
            detail: header(headers, "epoch-detail").to_owned(),
        }))
    }

    async fn call_tool(
        &self,
        gateway: &LocalGateway,
        grant: &Grant,
        row: &Row,
        call: &Call,
    ) -> Result<String> {
        let mut meta = match self {
            Self::Bare => json!({ "epochd/certificate": &*grant.certificate() }),
            Self::Library(_) => grant.tool_meta(&row.route, None)?.into(),
        };
        meta["io.modelcontextprotocol/protocolVersion"] = REVISION.into();
        if let Some(intent) = intent_of(call) {
            meta["epochd/intent"] = intent.into();
        }
        let arguments = content_of(row, call);
        let params = json!({ "name": row.route, "arguments": arguments, "_meta": meta });
        let request = gateway
            .post("/mcp")
            .header("accept", "application/json, text/event-stream")
            .header("mcp-protocol-version", REVISION)
            .header("mcp-method", "tools/call")
            .header("mcp-name", &row.route)
            .json(&json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params }));
        let response: Value = request.send().await?.json().await?;
        if let Some(message) = response["error"]["message"].as_str() {
            // Do not pass a JSON-RPC error to the library, but judge it as a bare caller would. The
            // error's message contains everything that the gateway reports.
            return Ok(Self::Bare.word_of(&Answer {
                is_error: true,
                is_replay: message.contains("REPLAYED"),
                is_guessed: false,
                detail: message.to_owned(),
            }));
        }
        let result = &response["result"];
        if let Self::Library(_) = self
            && let Err(error) = grant.check_tool_result(result)
        {
            return Ok(word_of_error(&error));
        }
        let marks = &result["_meta"];
        if let Some(reason) = marks["epochd/reason"].as_str() {
            return Ok(word_of_reason(reason));
        }
        Ok(self.word_of(&Answer {
            is_error: result["isError"] == true,
            is_replay: marks["epochd/replayed"] == true,
            is_guessed: marks["epochd/guessed"] == true,
            detail: marks["epochd/detail"].to_string(),
        }))
    }

    fn word_of(&self, answer: &Answer) -> String {
        let (is_guessed, has_way_out) = match self {
            Self::Bare => (answer.is_guessed, answer.detail.contains(REOPEN)),
            Self::Library(log) => {
                let logged = mem::take(&mut *log.0.lock());
                let logged = String::from_utf8_lossy(&logged);
                let has_advice = logged.contains("an intent of your own");
                (has_advice, logged.contains(REOPEN))
            }
        };
        let word = match (answer.is_replay, answer.is_error) {
            (false, false) => "ok",
            (false, true) => "error",
            (true, false) => "OK",
            (true, true) => "ERROR",
        };
        let guess = if is_guessed { "(guess)" } else { "" };
        let again = if has_way_out { "(again)" } else { "" };
        format!("{word}{guess}{again}")
    }
}

fn content_of(row: &Row, call: &Call) -> Value {
    json!({ "row": row.id, "content": call.content })
}

fn intent_of(call: &Call) -> Option<&str> {
    let intent = call.intent.as_deref()?;
    Some(match intent {
        "task" => TASK_INTENT,
        own => own,
    })
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default()
}

fn word_of_error(error: &Error) -> String {
    match error.reason() {
        Some(Reason::IntentReused) => "reused".to_owned(),
        _ => error.to_string(),
    }
}

fn word_of_reason(reason: &str) -> String {
    reason.replace("INTENT_REUSED", "reused")
}
