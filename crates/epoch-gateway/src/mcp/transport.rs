//! What a fenced tool call needs of its transport. `streamable.rs` and `stdio/piped.rs` provide it.

use bytes::Bytes;
use serde_json::Value;

use super::cancellation::Tasks;
use crate::gate::{Failure, Permit};

pub(crate) enum Request<'a> {
    /// The tool call itself. The transport checks the permit just before it writes.
    Call(Permit),
    /// The gateway's own request about a task.
    Poll { method: &'a str, task: &'a str },
}

pub(crate) enum Response<R> {
    /// The JSON-RPC response with the request's id.
    Message(Bytes),
    /// The transport has rejected the request.
    Rejected(R),
}

/// Carries one call to the server, and its response back to the caller.
pub(crate) trait Transport: Send + 'static {
    /// What the caller gets if the request was turned away before any tool ran.
    type Rejection: Send + 'static;

    /// Whether an exchange can succeed after one has failed. A closed pipe stays closed.
    const CAN_RECOVER: bool = false;

    /// Sends `message` at most once, and waits for its response. `id` is the id in the message.
    fn exchange(
        &mut self,
        request: Request<'_>,
        id: &Value,
        message: Bytes,
    ) -> impl Future<Output = Result<Response<Self::Rejection>, Failure>> + Send;

    /// The tasks that this process follows.
    fn tasks(&self) -> &Tasks;

    /// Answers the caller while the call stays in flight. The caller then gets no other response.
    fn answer_early(&mut self, response: Bytes) -> impl Future<Output = ()> + Send;
}
