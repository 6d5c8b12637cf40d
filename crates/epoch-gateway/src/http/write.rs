//! Takes an HTTP write through the gate to the upstream, and its answer back.
//!
//! **Invariant:** a call has an outcome only once the upstream's answer has been read to its end,
//! even if the caller has left. An upstream can send `200` and go on working while it streams the
//! body. If the status closed the call, a successor could be admitted during that work.
//!
//! Event streams and large answers are relayed as they arrive, except for their end (`relay.rs`).
//! An idempotent upstream's answer is read whole, because another try may replace it.

use std::sync::Arc;

use bytes::Bytes;
use epoch_guard::ledger::OUTCOME_BYTES_MAX;
use futures::TryFutureExt as _;
use hyper::Response;
use hyper::body::Body as _;
use hyper::http::request::Parts;
use hyper::http::response;
use uuid::Uuid;

use super::answer::{self, Answer};
use super::body::Body;
use super::keying::Keying;
use super::relay::{self, Relay};
use super::request;
use super::site::Site;
use super::upstream::Reply;
use crate::effect::{Effect, EffectTable, may_be_kept};
use crate::gate::{Action, Ending, Gate, Permit, Sent};
use crate::naming::Naming;
use crate::rule::Rule;
use crate::stored;

/// The lower bound for the size limit on an idempotent upstream's answer. It applies however small
/// `body_max` is.
const ANSWER_BYTES_MIN: usize = 32 << 20;

/// Returns the caller's response: the upstream's answer, a replay or a refusal.
pub(super) async fn pass(
    gate: &Arc<Gate>,
    site: &Site,
    rule: &Rule,
    action: Action,
    head: &Parts,
    body: Bytes,
) -> Response<Body> {
    let mut request = site.upstream.request(head, body);
    let gate = Arc::clone(gate);
    let upstream = Arc::clone(&site.upstream);
    let effects = action.effects.clone();
    let keying = Keying::of(rule, &action);
    let naming = action.naming;
    let to_answer = move |passed| answer::passed(passed, naming);
    if action.idempotent_for.is_some() {
        let bytes_max = site.settings.body_bytes_max().max(ANSWER_BYTES_MIN);
        // Nothing is streamed, because a further try may replace this answer.
        let send = async move |permit: Permit| {
            keying.apply(request.headers_mut(), &permit);
            let is_repetition = permit.is_repetition;
            let answer = upstream.fetch(request, Some(permit), bytes_max).await?;
            Ok(with_ending(answer, &effects, is_repetition))
        };
        let passed = gate
            .pass_idempotent(action, move |permit| send.clone()(permit))
            .await;
        return answer::whole(passed.map_or_else(|refusal| answer::refused(&refusal), to_answer));
    }
    let call = |relay| {
        let send = move |permit: Permit| async move {
            keying.apply(request.headers_mut(), &permit);
            let call = permit.call;
            let response = upstream.call(request, Some(permit)).await?;
            receive(response, call, &effects, naming, relay).await
        };
        gate.pass(action, send).map_ok(to_answer)
    };
    relay::respond(call, |unsent| unsent).await
}

/// Pairs a complete answer with the ending that the ledger stores for it.
pub(crate) fn with_ending(
    answer: Answer,
    effects: &EffectTable,
    is_repetition: bool,
) -> (Answer, Ending) {
    let (mut head, body) = answer.into_parts();
    let effect = match is_repetition {
        true => effects.of_repetition(&head),
        false => effects.of_answer(&head),
    };
    mark_failure(&mut head, effect);
    let ending = ending(effect, &head, &body);
    if is_repetition {
        // The upstream has marked its answer as a replay, because the gateway has sent this same
        // call before. Remove that header, or the caller would think that it got the answer of an
        // earlier call.
        head.headers.remove("idempotent-replayed");
    }
    (Answer::from_parts(head, body), ending)
}

fn mark_failure(head: &mut response::Parts, effect: Effect) {
    if effect == Effect::Failed {
        answer::set(&mut head.headers, "epoch-outcome", "failed");
    }
}

fn ending(effect: Effect, head: &response::Parts, body: &[u8]) -> Ending {
    let encoded = || stored::encode_http(head.status, &head.headers, body);
    match effect {
        Effect::Done => Ending::Done(encoded()),
        Effect::Failed => Ending::Failed(encoded()),
        Effect::NotDone if may_be_kept(head) => Ending::Rejected,
        Effect::NotDone => Ending::NotDone,
        Effect::InDoubt => Ending::InDoubt(format!("the upstream answered {}", head.status)),
    }
}

/// Reads the answer to its end, because the upstream may act until then. Returns the part of the
/// answer that has not been streamed to the caller.
async fn receive(
    response: Response<Reply>,
    call: Uuid,
    effects: &EffectTable,
    naming: Naming,
    mut relay: Relay,
) -> Sent<Answer> {
    let (mut head, mut body) = response.into_parts();
    let effect = effects.of_answer(&head);
    mark_failure(&mut head, effect);
    // A streamed answer's head leaves before the gate has returned.
    answer::mark_step(&mut head.headers, naming, effect);
    if effect == Effect::InDoubt {
        answer::set(
            &mut head.headers,
            "epoch-reason",
            epoch_core::Reason::CallInDoubt,
        );
        answer::set(&mut head.headers, "epoch-call", call);
    }
    let kind = request::media_type(&head.headers).unwrap_or_default();
    let is_stream = ["text/event-stream", "application/x-ndjson"].contains(&kind.as_str());
    // The body as the ledger will store it. It stops growing once it is too large to be stored.
    let mut kept = Vec::new();
    // The part of the body that the caller has not been sent yet.
    let mut unsent = Vec::new();
    while let Some(chunk) = body.chunk().await? {
        if kept.len() <= OUTCOME_BYTES_MAX {
            kept.extend_from_slice(&chunk);
        }
        unsent.extend_from_slice(&chunk);
        // With a known length, the last chunk would complete the caller's answer before the outcome
        // is committed. So it is held back.
        if (is_stream || kept.len() > OUTCOME_BYTES_MAX) && !body.is_end_stream() {
            let piece = std::mem::take(&mut unsent);
            relay.stream(&head, piece.into()).await;
        }
    }
    let ending = ending(effect, &head, &kept);
    Ok((Answer::from_parts(head, unsent.into()), ending))
}
