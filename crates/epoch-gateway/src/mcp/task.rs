//! Follows a task: a tool call that goes on after the server has responded.
//!
//! The gateway polls by itself, because the client may die or never ask. Only a completed or failed
//! task has an outcome. A cancelled or forgotten one may still be acting, so its call is in doubt.
//! The exception is a task that the gateway has cancelled while it waited for input
//! (`cancellation.rs`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use uuid::Uuid;

use super::cancellation::{TASKS_CANCEL, TASKS_GET};
use super::message::Message;
use super::transport::{Request, Response, Transport};
use crate::json::{Object, text_at};

const POLL_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The time-out of one poll, which may be lost on a connection that has died silently.
const POLL_WITHIN: Duration = Duration::from_secs(15);
/// The error codes that mean that the server does not know the task. Any other error says nothing
/// about the task.
const NO_SUCH_TASK: &[&str] = &["-32600", "-32601", "-32602"];

/// Polls a task until it ends, and returns the response that the call would have got if the server
/// had not used a task. Returns `None` if the task was cancelled or lost. A failed poll is repeated
/// until the gate gives up on the call.
pub(super) async fn follow<T: Transport>(
    transport: &mut T,
    call: &Message,
    task: &str,
    is_cancelled: &AtomicBool,
) -> Option<Bytes> {
    let envelope = Object::parse(&call.bytes)?;
    let params = envelope.object("params").ok()?;
    let mut meta = params.object("_meta").ok()?;
    meta.retain(|name| name.starts_with("io.modelcontextprotocol/"));
    let mut method = TASKS_GET;
    let mut is_completed = false;
    let mut has_cancelled = false;
    let mut pause = Duration::from_millis(25);
    loop {
        pause = POLL_PAUSE_MAX.min(pause * 2);
        tokio::time::sleep(pause).await;
        let id = json!(Uuid::new_v4());
        let params = json!({"taskId": task, "_meta": meta});
        let poll = json!({"jsonrpc": "2.0", "id": id, "method": method, "params": params});
        let asked =
            transport.exchange(Request::Poll { method, task }, &id, poll.to_string().into());
        let response = match tokio::time::timeout(POLL_WITHIN, asked).await {
            Ok(Ok(Response::Message(response))) => response,
            Ok(Ok(Response::Rejected(_))) => return None,
            Ok(Err(_)) if !T::CAN_RECOVER => return None,
            Ok(Err(_)) | Err(_) => continue,
        };
        let code = text_at(&response, "error.code");
        let is_unknown = code
            .as_deref()
            .is_some_and(|code| NO_SUCH_TASK.contains(&code));
        if method == "tasks/result" {
            // A completed task has not failed, even if its result has expired or cannot be read
            // now.
            match (is_completed, code) {
                (false, _) => return Some(as_failure(response)),
                (true, None) => return Some(response),
                (true, Some(_)) if is_unknown => return None,
                (true, Some(_)) => continue,
            }
        }
        if method == TASKS_CANCEL {
            method = TASKS_GET;
            continue;
        }
        if code.is_some() && !is_unknown {
            continue;
        }
        let status = text_at(&response, "result.status")?;
        match status.as_str() {
            "cancelled" => return has_cancelled.then(cancelled),
            "completed" | "failed" => method = "tasks/result",
            "input_required" if is_cancelled.load(Ordering::Relaxed) => {
                method = TASKS_CANCEL;
                has_cancelled = true;
                continue;
            }
            _ => continue,
        }
        is_completed = status == "completed";
        // In revision 2026-07-28, the task itself contains the result.
        let response = Object::parse(&response)?;
        let mut ended = response.object("result").ok()?;
        ended.retain(|name| name == "result" || name == "error");
        let result = ended.member("result").ok()?;
        let error = ended.member("error").ok()?;
        if result.is_some() || error.is_some() {
            let response = ended.with("jsonrpc", "2.0").to_vec().into();
            return Some(if is_completed {
                response
            } else {
                as_failure(response)
            });
        }
    }
}

/// Marks the response of a failed task as an error, because the task's result may not say so
/// itself.
fn as_failure(response: Bytes) -> Bytes {
    let mark = || {
        let envelope = Object::parse(&response)?;
        let result = Object::parse(envelope.member("result").ok()??.as_bytes())?;
        Some(
            envelope
                .with("result", result.with("isError", true))
                .to_vec(),
        )
    };
    mark().map_or(response, Bytes::from)
}

/// Builds the response of a call whose task the gateway has cancelled.
fn cancelled() -> Bytes {
    let error =
        json!({"code": -32603, "message": "the task was cancelled while it waited for input"});
    json!({"jsonrpc": "2.0", "error": error}).to_string().into()
}
