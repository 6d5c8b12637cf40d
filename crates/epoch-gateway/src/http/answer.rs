//! The responses that the gateway makes and replays.

use bytes::Bytes;
use epoch_core::Reason;
use http_body_util::{BodyExt as _, Full};
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Response, StatusCode};
use serde_json::json;

use super::body::Body;
use crate::effect::Effect;
use crate::gate::{Passed, Replay};
use crate::naming::Naming;
use crate::refusal::Refusal;
use crate::stored::{self, omitted, stand_in};

/// A response with all of its body.
pub(crate) type Answer = Response<Bytes>;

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
    let mut answer = stored::decode_http(outcome).unwrap_or_else(|| match kind {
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
