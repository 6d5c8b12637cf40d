//! A fenced tool call, over any transport.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use epoch_guard::ledger::Outcome;
use serde_json::{Value, json};
use uuid::Uuid;

use super::message::{Message, TOOLS_CALL, with_id};
use super::result;
use crate::gate::{Action, Failure, Gate, Passed, Permit, Sent};
use crate::json::{self, Object};
use crate::meaning::{IS_ERROR, Meaning, Meanings};
use crate::refusal::{Result, excerpt};

const POLL_PAUSE_MAX: Duration = Duration::from_secs(2);
/// A poll may be lost on a connection that has died in silence.
const POLL_WITHIN: Duration = Duration::from_secs(15);
/// Any other error says nothing about the task.
const NO_SUCH_TASK: &[&str] = &["-32600", "-32601", "-32602"];

pub(super) enum Request<'a> {
    Call(Permit),
    /// The gateway's own question about a task.
    Poll {
        method: &'a str,
        task: &'a str,
    },
}

pub(super) enum Response<R> {
    /// The JSON-RPC response with the request's id.
    Message(Bytes),
    /// The transport has turned the request away.
    Rejected(R),
}

/// One call's way to the server, and back to its caller.
pub(super) trait Transport: Send + 'static {
    type Rejection: Send + 'static;

    /// Whether an exchange can succeed after one has failed. A closed pipe stays closed.
    const CAN_RECOVER: bool = false;

    fn exchange(
        &mut self,
        request: Request<'_>,
        id: &Value,
        message: Bytes,
    ) -> impl Future<Output = std::result::Result<Response<Self::Rejection>, Failure>> + Send;

    /// Answers the caller while the call stays in flight. It then gets no other response.
    fn answer_early(&mut self, response: Bytes) -> impl Future<Output = ()> + Send;
}

/// Returns the caller's response.
pub(super) async fn pass<T: Transport>(
    gate: Arc<Gate>,
    action: Result<Action>,
    message: Message,
    meanings: Meanings,
    transport: T,
) -> Response<T::Rejection> {
    let id = message.id.clone();
    let passed = match action {
        Ok(action) => {
            gate.pass(action, |permit| send(transport, message, meanings, permit))
                .await
        }
        Err(refusal) => {
            let operation = format!("{TOOLS_CALL} {}", message.tool.unwrap_or_default());
            gate.note(&refusal, &excerpt(&operation), None).await;
            Err(refusal)
        }
    };
    let response = match passed {
        Ok(Passed::Answered {
            answer: Response::Message(it),
            revision,
            ..
        }) => result::answered(&it, revision),
        Ok(Passed::Answered { answer, .. }) => return answer,
        Ok(Passed::Replay { outcome, revision }) => result::replayed(&outcome, revision),
        Ok(Passed::Barrier(receipt)) => result::receipt(&receipt),
        Err(refusal) => result::refused(&refusal),
    };
    Response::Message(with_id(&response, &id))
}

pub(super) fn at(message: &[u8], path: &str) -> Option<String> {
    json::find(message, path).unwrap_or_default()
}

async fn send<T: Transport>(
    mut transport: T,
    call: Message,
    meanings: Meanings,
    permit: Permit,
) -> Sent<Response<T::Rejection>> {
    let sent = transport.exchange(Request::Call(permit), &call.id, call.bytes.clone());
    let mut response = match sent.await? {
        Response::Message(response) => response,
        rejected => return Ok((rejected, Outcome::NotDone)),
    };
    let kind = at(&response, "result.resultType").unwrap_or_default();
    if kind == "input_required" {
        return Ok((Response::Message(response), Outcome::NotDone));
    }
    let flat = at(&response, "result.taskId").filter(|_| kind == "task");
    let task = flat.or_else(|| at(&response, "result.task.taskId"));
    if let Some(task) = &task {
        transport.answer_early(with_id(&response, &call.id)).await;
        let ended = follow(&mut transport, &call, task).await;
        let lost = || Failure::Lost(format!("its task {} was cancelled or lost", excerpt(task)));
        response = ended.ok_or_else(lost)?;
    }
    let failure = at(&response, "result.isError")
        .filter(|it| it == "true")
        .map(|_| IS_ERROR.to_owned());
    let code = failure
        .or_else(|| at(&response, "error.code").filter(|it| it.starts_with('-')))
        .unwrap_or_default();
    let outcome = match meanings.of(&code) {
        // A task has run, whatever the server says of the request for its result.
        Meaning::NotDone if task.is_none() || code == IS_ERROR => Outcome::NotDone,
        Meaning::Done => Outcome::Done(result::encode(&response)),
        Meaning::InDoubt | Meaning::NotDone => {
            let text = excerpt(&at(&response, "error.message").unwrap_or_default());
            return Err(Failure::Lost(format!("the server answered {code} {text}")));
        }
    };
    Ok((Response::Message(response), outcome))
}

/// Polls a task, and returns the response that the call would have had without it. A failed poll
/// is repeated until the gate gives the call up.
async fn follow<T: Transport>(transport: &mut T, call: &Message, task: &str) -> Option<Bytes> {
    let envelope = Object::parse(&call.bytes)?;
    let params = envelope.object("params").ok()?;
    let mut meta = params.object("_meta").ok()?;
    meta.retain(|name| name.starts_with("io.modelcontextprotocol/"));
    let (mut method, mut pause) = ("tasks/get", Duration::from_millis(25));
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
        if method == "tasks/result" {
            return Some(response);
        }
        if at(&response, "error.code").is_some_and(|code| !NO_SUCH_TASK.contains(&code.as_str())) {
            continue;
        }
        match at(&response, "result.status")?.as_str() {
            "cancelled" => return None,
            "completed" | "failed" => method = "tasks/result",
            _ => continue,
        }
        // The newer revision has the result in the task.
        let response = Object::parse(&response)?;
        let mut ended = response.object("result").ok()?;
        ended.retain(|name| name == "result" || name == "error");
        if ended
            .member("result")
            .ok()?
            .or(ended.member("error").ok()?)
            .is_some()
        {
            return Some(ended.with("jsonrpc", "2.0").to_vec().into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that always gives this response.
    struct Canned(Bytes);

    impl Transport for Canned {
        type Rejection = ();

        async fn exchange(
            &mut self,
            _request: Request<'_>,
            _id: &Value,
            _message: Bytes,
        ) -> std::result::Result<Response<()>, Failure> {
            Ok(Response::Message(self.0.clone()))
        }

        async fn answer_early(&mut self, _response: Bytes) {
            panic!("the response is not a task");
        }
    }

    #[tokio::test]
    async fn each_response_reaches_the_caller_and_only_an_outcome_is_stored() {
        let call = Bytes::from(r#"{"id":1,"method":"tools/call","params":{"name":"send"}}"#);
        #[rustfmt::skip]
        let cases = [
            (r#"{"result":{"content":[],"isError":true}}"#, "result.isError", true),
            (r#"{"error":{"code":-32603,"message":"internal"}}"#, "error.code", true),
            (r#"{"error":{"code":-32601,"message":"no such method"}}"#, "error.message", false),
            (
                r#"{"result":{"resultType":"input_required","requestState":"s"}}"#,
                "result.requestState",
                false,
            ),
        ];
        for (response, part, is_done) in cases {
            let message = Message::parse(&call).unwrap();
            let permit = Permit::new(Uuid::nil(), None);
            let sending = send(
                Canned(response.into()),
                message,
                Meanings::default(),
                permit,
            );
            let (Response::Message(answer), outcome) = sending.await.unwrap() else {
                panic!("{response} is rejected");
            };
            let expected = Some(at(response.as_bytes(), part).unwrap());
            assert_eq!(at(&result::answered(&answer, None), part), expected);
            match (outcome, is_done) {
                (Outcome::Done(stored), true) => {
                    let replay = result::replayed(&stored, 1);
                    assert_eq!(at(&replay, part), expected);
                    assert_eq!(at(&replay, "result._meta.epochd/outcome"), None);
                }
                (Outcome::NotDone, false) => {}
                (outcome, _) => panic!("{response} is {outcome:?}"),
            }
        }
    }
}
