//! The responses that the gateway makes, stores and replays.

use bytes::Bytes;
use epoch_core::Reason;
use epoch_guard::ledger::OUTCOME_BYTES_MAX;
use http_body_util::{BodyExt as _, Full};
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};
use serde_json::json;

use super::body::Body;
use crate::effect::Effect;
use crate::gate::{Passed, Replay};
use crate::naming::Naming;
use crate::refusal::Refusal;

/// A response with all of its body.
pub(crate) type Answer = Response<Bytes>;

/// The prefix of a stored answer. Status, headers and body follow as in HTTP, with `\n` for CRLF.
const MAGIC: &str = "http1 ";
/// Headers that are not stored for replays, because they belong to one response or one caller.
const NOT_STORED: &[&str] = &[
    "date",
    "server",
    "set-cookie",
    "content-length",
    "epoch-step",
];

pub(crate) fn whole(answer: Answer) -> Response<Body> {
    answer.map(|bytes| {
        Full::new(bytes)
            .map_err(|never| match never {})
            .boxed_unsync()
    })
}

pub(crate) fn set(headers: &mut HeaderMap, name: &'static str, value: impl ToString) {
    // Convert from bytes, because a conversion from text refuses all but ASCII.
    if let Ok(value) = HeaderValue::try_from(value.to_string().into_bytes()) {
        headers.insert(name, value);
    }
}

pub(crate) fn typed(kind: &str, body: impl Into<Bytes>) -> Answer {
    let mut answer = Answer::new(body.into());
    set(answer.headers_mut(), "content-type", kind);
    answer
}

pub(crate) fn refused(refusal: &Refusal) -> Answer {
    let reason = refusal.reason;
    let status = epoch_proto::http_status(refusal.reason);
    let mut problem =
        json!({"status": status, "reason": reason.as_str(), "detail": refusal.detail});
    let mut answer = typed("application/problem+json", "");
    set(answer.headers_mut(), "epoch-reason", reason);
    if let Some(call) = refusal.call {
        problem["call"] = json!(call);
        set(answer.headers_mut(), "epoch-call", call);
    }
    match reason {
        Reason::EpochSuperseded => problem["intent_recorded"] = refusal.intent_recorded.into(),
        Reason::CallInFlight | Reason::NotForwarded => set(answer.headers_mut(), "retry-after", 1),
        _ => {}
    }
    *answer.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
    answer.map(|_| format!("{problem}\n").into())
}

pub(crate) fn passed(passed: Passed<Answer>, naming: Naming) -> Answer {
    let effect = passed.effect();
    let (mut answer, revision) = match passed {
        Passed::Answered {
            answer, revision, ..
        } => (answer, revision),
        Passed::Replay {
            outcome,
            revision,
            kind,
        } => (replayed(&outcome, kind, naming), Some(revision)),
        Passed::Barrier(receipt) => (typed("application/json", format!("{receipt}\n")), None),
    };
    if let Some(revision) = revision {
        set(answer.headers_mut(), "epoch-revision", revision);
    }
    mark_step(answer.headers_mut(), naming, effect);
    answer
}

/// Tells the caller if the call has taken the name of its step.
pub(super) fn mark_step(headers: &mut HeaderMap, naming: Naming, effect: Effect) {
    if let Some(mark) = naming.step_mark(effect == Effect::Done) {
        set(headers, "epoch-step", mark);
    }
}

fn replayed(outcome: &[u8], kind: Replay, naming: Naming) -> Answer {
    let mut answer = decode(outcome).unwrap_or_else(|| match kind {
        // Use status 422, because no client retries it automatically.
        Replay::Failure => stand_in(StatusCode::UNPROCESSABLE_ENTITY, &naming.failed_before()),
        Replay::Done => omitted(StatusCode::OK),
    });
    let headers = answer.headers_mut();
    set(headers, "idempotent-replayed", true);
    if kind == Replay::Failure {
        set(headers, "epoch-outcome", "failed");
        set(headers, "epoch-detail", naming.failed_before());
    }
    answer
}

/// Builds the response that is replayed when the original answer was not stored.
fn omitted(status: StatusCode) -> Answer {
    stand_in(
        status,
        "this call was made before; its answer is not stored",
    )
}

fn stand_in(status: StatusCode, detail: &str) -> Answer {
    let mut answer = typed("application/json", json!({"detail": detail}).to_string());
    *answer.status_mut() = status;
    set(answer.headers_mut(), "epoch-outcome", "omitted");
    answer
}

/// Encodes an answer for the ledger. If the answer is large, only its status is stored.
pub(crate) fn encode(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Vec<u8> {
    let mut stored = format!("{MAGIC}{}\n", status.as_str()).into_bytes();
    for (name, value) in headers
        .iter()
        .filter(|(name, _)| !NOT_STORED.contains(&name.as_str()))
    {
        stored.extend([name.as_ref(), &b":"[..], value.as_bytes(), b"\n"].concat());
    }
    if stored.len() + 1 + body.len() > OUTCOME_BYTES_MAX {
        let omitted = omitted(status);
        return encode(status, omitted.headers(), omitted.body());
    }
    [&stored, &b"\n"[..], body].concat()
}

pub(crate) fn decode(stored: &[u8]) -> Option<Answer> {
    let stored = stored.strip_prefix(MAGIC.as_bytes())?;
    let (head, body) = stored.split_at(stored.windows(2).position(|pair| pair == b"\n\n")?);
    let mut lines = head.split(|byte| *byte == b'\n');
    let mut answer = Response::builder().status(lines.next()?);
    for line in lines {
        let (name, value) = header_line(line)?;
        answer = answer.header(name, value);
    }
    answer.body(Bytes::copy_from_slice(&body[2..])).ok()
}

/// Reads `Name: value`.
pub(super) fn header_line(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let mut parts = line.splitn(2, |byte| *byte == b':').map(<[u8]>::trim_ascii);
    Some((
        parts.next()?.try_into().ok()?,
        parts.next()?.try_into().ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_may_have_text_that_is_not_ascii() {
        let mut headers = HeaderMap::new();
        set(&mut headers, "mcp-name", "tâche");
        assert_eq!(headers["mcp-name"].as_bytes(), "tâche".as_bytes());
    }
}
