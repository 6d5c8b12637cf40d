//! Takes a fenced tool call through the gate, over any transport, and determines its outcome.
//!
//! **Invariant:** the call stays open until the tool has ended, which may be after the server's
//! first response. That response can name a *task* that goes on running. The caller then gets it at
//! once, but the outcome is the task's result (`task.rs`). Closing the call earlier would admit a
//! successor while the tool still acts.

use std::sync::Arc;

use super::message::{Message, with_id};
use super::transport::{Request, Response, Transport};
use super::{result, task};
use crate::effect::{Effect, EffectTable, IS_ERROR, failure_code};
use crate::gate::{Action, Ending, Failure, Gate, Passed, Permit, Sent};
use crate::json::text_at;
use crate::naming::Naming;
use crate::refusal::{Result, excerpt};
use crate::stored;

/// Returns the caller's response.
pub(crate) async fn pass<T: Transport>(
    gate: Arc<Gate>,
    action: Result<Action>,
    message: Message,
    transport: T,
) -> Response<T::Rejection> {
    let id = message.id.clone();
    let naming = action
        .as_ref()
        .map_or(Naming::Declared, |action| action.naming);
    let passed = match action {
        Ok(action) => {
            let effects = action.effects.clone();
            gate.pass(action, move |permit| {
                send(transport, message, effects, naming, permit)
            })
            .await
        }
        Err(refusal) => {
            gate.report_refusal(&refusal, &excerpt(&message.operation()), None)
                .await;
            Err(refusal)
        }
    };
    let response = match passed {
        Ok(Passed::Answered {
            answer: Response::Message(response),
            revision,
            effect,
        }) => result::answered(&response, revision, effect, naming),
        Ok(Passed::Answered { answer, .. }) => return answer,
        Ok(Passed::Replay {
            outcome,
            revision,
            kind,
        }) => result::replayed(&outcome, revision, kind, naming),
        Ok(Passed::Barrier(receipt)) => result::receipt(&receipt),
        Err(refusal) => result::refused(&refusal),
    };
    Response::Message(with_id(&response, &id))
}

/// Sends the call once, and waits for its outcome.
async fn send<T: Transport>(
    mut transport: T,
    call: Message,
    effects: EffectTable,
    naming: Naming,
    permit: Permit,
) -> Sent<Response<T::Rejection>> {
    let sent = transport.exchange(Request::Call(permit), &call.id, call.bytes.clone());
    let mut response = match sent.await? {
        Response::Message(response) => response,
        rejected => return Ok((rejected, Ending::NotDone)),
    };
    let kind = text_at(&response, "result.resultType").unwrap_or_default();
    // The tool needs more input, and the client will repeat the call with that input. Record the
    // call as not done, so that the repeat is forwarded instead of replayed.
    if kind == "input_required" {
        return Ok((Response::Message(response), Ending::NotDone));
    }
    // The two revisions of the protocol have a task's id in different places.
    let flat = text_at(&response, "result.taskId").filter(|_| kind == "task");
    let task = flat.or_else(|| text_at(&response, "result.task.taskId"));
    if let Some(task) = &task {
        // Register the task before the client learns its id and can cancel it.
        let is_cancelled = transport.tasks().follow(task);
        let early = result::started(&response, naming);
        transport.answer_early(with_id(&early, &call.id)).await;
        let ended = task::follow(&mut transport, &call, task, &is_cancelled).await;
        let lost = || Failure::Lost(format!("its task {} was cancelled or lost", excerpt(task)));
        response = ended.ok_or_else(lost)?;
    }
    let code = failure_code(&response);
    let ending = match effects.of(&code) {
        // If the server created a task, the tool has run. So a JSON-RPC error from fetching the
        // task's result does not count as "not done".
        Effect::NotDone if task.is_none() || code == IS_ERROR => Ending::NotDone,
        Effect::Done => Ending::Done(stored::encode_mcp(&response)),
        Effect::Failed => Ending::Failed(stored::encode_mcp(&response)),
        Effect::InDoubt | Effect::NotDone => {
            let text = excerpt(&text_at(&response, "error.message").unwrap_or_default());
            return Err(Failure::Lost(format!("the server answered {code} {text}")));
        }
    };
    Ok((Response::Message(response), ending))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::Value;
    use uuid::Uuid;

    use super::*;
    use crate::gate::Replay;
    use crate::mcp::cancellation::Tasks;

    /// A server that always gives this response.
    struct Canned(Bytes);

    impl Transport for Canned {
        type Rejection = ();

        async fn exchange(
            &mut self,
            _request: Request<'_>,
            _id: &Value,
            _message: Bytes,
        ) -> Result<Response<()>, Failure> {
            Ok(Response::Message(self.0.clone()))
        }

        fn tasks(&self) -> &Tasks {
            panic!("the response is not a task");
        }

        async fn answer_early(&mut self, _response: Bytes) {
            panic!("the response is not a task");
        }
    }

    #[tokio::test]
    async fn each_response_reaches_the_caller_and_only_a_success_is_done() {
        let call = Bytes::from(r#"{"id":1,"method":"tools/call","params":{"name":"send"}}"#);
        #[rustfmt::skip]
        let cases = [
            (r#"{"result":{"content":[],"isError":false}}"#, "result.isError", Effect::Done),
            (r#"{"result":{"content":[],"isError":true}}"#, "result.isError", Effect::Failed),
            (r#"{"error":{"code":-32603,"message":"internal"}}"#, "error.code", Effect::Failed),
            (r#"{"error":{"code":-32600,"message":"from within"}}"#, "error.code", Effect::Failed),
            (r#"{"error":{"code":200,"message":"its own code"}}"#, "error.code", Effect::Failed),
            (r#"{"error":{"message":"no code","data":1}}"#, "error.data", Effect::Failed),
            (r#"{"error":{"code":-32042,"message":"log in"}}"#, "error.message", Effect::NotDone),
            (
                r#"{"result":{"resultType":"input_required","requestState":"s"}}"#,
                "result.requestState",
                Effect::NotDone,
            ),
        ];
        for (response, part, effect) in cases {
            let message = Message::parse(&call).unwrap();
            let permit = Permit::new(Uuid::nil());
            let sending = send(
                Canned(response.into()),
                message,
                EffectTable::default(),
                Naming::Missing,
                permit,
            );
            let (Response::Message(answer), ending) = sending.await.unwrap() else {
                panic!("{response} is rejected");
            };
            assert_eq!(ending.effect(), effect, "{response}");
            let expected = Some(text_at(response.as_bytes(), part).unwrap());
            assert_eq!(
                text_at(
                    &result::answered(&answer, None, effect, Naming::Missing),
                    part
                ),
                expected
            );
            let replay = match ending {
                Ending::Done(stored) => {
                    result::replayed(&stored, 1, Replay::Done, Naming::Declared)
                }
                Ending::Failed(stored) => {
                    result::replayed(&stored, 1, Replay::Failure, Naming::Declared)
                }
                _ => continue,
            };
            assert_eq!(text_at(&replay, part), expected);
        }
    }
}
