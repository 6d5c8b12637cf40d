//! Builds and replays the gateway's MCP responses. Their JSON-RPC id is filled in later.

use epoch_core::Reason;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::PREFIX;
use crate::effect::Effect;
use crate::gate::Replay;
use crate::json::Object;
use crate::naming::Naming;
use crate::refusal::Refusal;
use crate::stored;

/// JSON-RPC's code for a message that is not a valid request.
pub(super) const INVALID_REQUEST: i32 = -32600;
/// The text that marks a replay. A model does not see `_meta`, and would mistake a replay for the
/// current state. The libraries recognise a replayed JSON-RPC error by this text at its end.
const REPLAY_NOTICE: &str =
    "REPLAYED: this is the stored result of an earlier call. The tool was not run again.";

/// Builds a tool result with one block of text. Frameworks show the model the text of a result that
/// has `isError`, but they do not show it the text of a JSON-RPC or HTTP error.
fn text_result(text: &str, is_error: bool) -> Value {
    let content = json!([{"type": "text", "text": text}]);
    json!({"jsonrpc": "2.0", "result": {"resultType": "complete", "isError": is_error, "content": content}})
}

/// Replaces the gateway's keys in a result's `_meta`. An error stays as it is.
fn annotated(response: &[u8], keys: &[(&str, Value)]) -> Vec<u8> {
    let annotate = || {
        let envelope = Object::parse(response)?;
        let result = Object::parse(envelope.member("result").ok()??.as_bytes())?;
        let mut meta = result.object("_meta").ok()?;
        meta.retain(|name| !name.starts_with(PREFIX));
        for (name, value) in keys.iter().filter(|(_, value)| !value.is_null()) {
            meta = meta.with(&format!("{PREFIX}{name}"), value);
        }
        // A client of revision 2026-07-28 requires `resultType`, even in the replay of a call that
        // was made under revision 2025-11-25.
        let kind = result.text("resultType").ok()?.unwrap_or("complete".into());
        Some(
            envelope
                .with(
                    "result",
                    result.with("_meta", meta).with("resultType", kind),
                )
                .to_vec(),
        )
    };
    annotate().unwrap_or_else(|| response.to_vec())
}

/// The key that tells the caller if the call has taken the name of its step.
fn step_key(naming: Naming, is_done: bool) -> (&'static str, Value) {
    ("step", naming.step_mark(is_done).into())
}

/// The early response that names a call's task. The task has the name of its step, unless it fails.
pub(super) fn started(response: &[u8], naming: Naming) -> Vec<u8> {
    match naming {
        Naming::Step => annotated(response, &[step_key(naming, true)]),
        Naming::Declared | Naming::Missing => response.to_vec(),
    }
}

pub(super) fn answered(
    response: &[u8],
    revision: Option<u64>,
    effect: Effect,
    naming: Naming,
) -> Vec<u8> {
    let has_failed = effect == Effect::Failed;
    let keys = [
        ("revision", revision.into()),
        (
            "not-done",
            (effect == Effect::NotDone).then_some(true).into(),
        ),
        ("outcome", has_failed.then_some("failed").into()),
        step_key(naming, effect == Effect::Done),
    ];
    annotated(response, &keys)
}

pub(super) fn replayed(outcome: &[u8], revision: u64, kind: Replay, naming: Naming) -> Vec<u8> {
    let stored = stored::decode_mcp(outcome);
    let mut keys = vec![("replayed", true.into()), ("revision", revision.into())];
    let mut notice = REPLAY_NOTICE.to_owned();
    let mut without_result =
        "This call was made before, but its result is not stored. Do not repeat it.";
    if kind == Replay::Failure {
        keys.push(("outcome", "failed".into()));
        let detail = naming.failed_before();
        notice = format!("FAILED BEFORE: {detail}.\n{notice}");
        keys.push(("detail", detail.into()));
        without_result = "This call has failed before, but its error is not stored.";
    } else {
        keys.push(("outcome", stored.is_none().then_some("omitted").into()));
    }
    keys.push(step_key(naming, kind != Replay::Failure));
    // The stand-in is marked as an error, because clients check any other result against the tool's
    // output schema.
    let stand_in = text_result(without_result, true).to_string();
    let response = stored.unwrap_or(stand_in.as_bytes());
    annotated(
        with_notice(response, &notice)
            .as_deref()
            .unwrap_or(response),
        &keys,
    )
}

/// Adds the notice to a response. The notice goes last, because programs read the first content
/// block.
fn with_notice(response: &[u8], notice: &str) -> Option<Vec<u8>> {
    let envelope = Object::parse(response)?;
    if envelope.member("error").ok()?.is_some() {
        let error = envelope.object("error").ok()?;
        let message = error.text("message").ok()?.unwrap_or_default();
        let error = error.with("message", format!("{message}\n{notice}"));
        return Some(envelope.with("error", error).to_vec());
    }
    let result = Object::parse(envelope.member("result").ok()??.as_bytes())?;
    let notice = to_raw_value(&json!({"type": "text", "text": notice})).ok()?;
    let content = result.member("content").ok()?.unwrap_or("[]");
    let mut blocks: Vec<&RawValue> = serde_json::from_str(content).ok()?;
    blocks.push(&notice);
    Some(
        envelope
            .with("result", result.with("content", blocks))
            .to_vec(),
    )
}

pub(super) fn receipt(receipt: &Value) -> Vec<u8> {
    let mut response = text_result(&receipt.to_string(), false);
    response["result"]["structuredContent"] = receipt.clone();
    annotated(
        response.to_string().as_bytes(),
        &[("revision", receipt["revision"].clone())],
    )
}

pub(super) fn refused(refusal: &Refusal) -> Vec<u8> {
    let advice = match refusal.reason {
        Reason::EpochSuperseded | Reason::IncarnationVoid | Reason::EpochForked => {
            "another worker owns this job. Not run. Do not retry; stop."
        }
        Reason::CallInDoubt | Reason::Internal => {
            "this call or an earlier one may have taken effect, and a person must check. Do not retry in any form; stop."
        }
        Reason::CallInFlight => {
            "an earlier call is still running. Not run. Try the same call again later."
        }
        Reason::NotForwarded => "the tool is unavailable. Not run. Try the same call again later.",
        Reason::IntentReused if let Some(ending) = &refusal.first_call => &format!(
            "this action was called before, with other arguments, on another server or for another account. That call {ending}. Not run. Do not retry."
        ),
        Reason::IntentReused | Reason::IntentRequired => &format!(
            "Not run. Do not retry; stop. For the developer: {}",
            refusal.detail
        ),
        Reason::RevisionMismatch => "the data has changed since it was read. Not run.",
        Reason::InvalidArgument | Reason::TooLarge => &format!("{}. Not run.", refusal.detail),
        _ => "this worker may not make this call. Not run. Do not retry; stop.",
    };
    let keys = [
        ("reason", refusal.reason.as_str().into()),
        ("detail", refusal.detail.as_str().into()),
        ("call", json!(refusal.call)),
        (
            "intent-recorded",
            refusal.intent_recorded.then_some(true).into(),
        ),
    ];
    let response = text_result(&format!("{}: {advice}", refusal.reason), true);
    annotated(response.to_string().as_bytes(), &keys)
}

/// The error for a message that is not forwarded. It has the message's id if that can be read, so
/// that the client stops waiting.
pub(super) fn malformed(message: &[u8], code: i32, refusal: &Refusal) -> String {
    let id = Object::parse(message)
        .and_then(|envelope| envelope.member("id").ok()??.parse::<Value>().ok());
    let error = json!({"code": code, "message": format!("{}: {}", refusal.reason, refusal.detail)});
    json!({"jsonrpc": "2.0", "id": id, "error": error}).to_string()
}
