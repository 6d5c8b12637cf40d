//! A client's `tasks/cancel` for the task of a fenced call.
//!
//! **Invariant:** the cancellation is not forwarded while the task runs, as with any cancelled
//! call. The server would report the task as cancelled at once, although its work may go on, so the
//! call could never be closed. The task runs to its end, and the client gets no report that it has
//! stopped.
//!
//! A task that waits for input is not running, and would never end. `task.rs` does cancel such a
//! task.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::json;

use super::message::Message;
use super::tools::Tools;
use crate::json::{Object, text_at};

pub(super) const TASKS_CANCEL: &str = "tasks/cancel";
pub(super) const TASKS_GET: &str = "tasks/get";

/// For each task that this process follows, whether its client has cancelled it.
#[derive(Default)]
pub(crate) struct Tasks(Mutex<BTreeMap<String, Weak<AtomicBool>>>);

/// What the gateway does instead of forwarding a `tasks/cancel`.
pub(super) enum Instead {
    /// Send this response to the client. In revision 2026-07-28, the response only acknowledges the
    /// request.
    Respond(Bytes),
    /// Send this `tasks/get` to the server. In revision 2025-11-25, both requests are answered with
    /// the task's state.
    Ask { task: String, question: Bytes },
}

impl Tasks {
    /// Registers a task, and returns its cancellation flag. The task counts as followed until the
    /// flag is dropped.
    pub(super) fn follow(&self, task: &str) -> Arc<AtomicBool> {
        let is_cancelled = Arc::default();
        let mut tasks = self.0.lock();
        tasks.retain(|_, flag| flag.strong_count() > 0);
        tasks.insert(task.to_owned(), Arc::downgrade(&is_cancelled));
        is_cancelled
    }

    /// Returns the replacement for a message that cancels the task of a fenced call, and `None` for
    /// any other message.
    pub(super) fn intercept(&self, message: &Message, tools: &Tools) -> Option<Instead> {
        if message.method.as_deref() != Some(TASKS_CANCEL) {
            return None;
        }
        let task = text_at(&message.bytes, "params.taskId")?;
        let followed = self.0.lock().get(&task).and_then(Weak::upgrade);
        match followed {
            Some(is_cancelled) => is_cancelled.store(true, Ordering::Relaxed),
            // This process does not follow the task. It may belong to a read-only tool, so forward
            // the cancellation. If it belongs to a fenced call at another gateway instead, that
            // call ends in doubt.
            None if tools.has_reads() => return None,
            None => {}
        }
        if !matches!(message.protocol_version(), Ok(Some(_))) {
            let envelope = Object::parse(&message.bytes)?;
            let question = envelope.with("method", TASKS_GET).to_vec().into();
            return Some(Instead::Ask { task, question });
        }
        let response =
            json!({"jsonrpc": "2.0", "id": message.id, "result": {"resultType": "complete"}});
        Some(Instead::Respond(response.to_string().into()))
    }
}
