//! An HTTP write: its action, and its way to the upstream and back.

use std::sync::Arc;

use bytes::Bytes;
use epoch_guard::ledger::{OUTCOME_BYTES_MAX, Outcome};
use futures::TryFutureExt as _;
use hyper::body::Body as _;
use hyper::http::request::Parts;
use hyper::http::response;
use hyper::{HeaderMap, Response};
use uuid::Uuid;

use super::answer::{self, Answer};
use super::body::Body;
use super::relay::{self, Relay};
use super::request::{self, Content, field, header, query};
use super::route::Captures;
use super::site::Site;
use super::upstream::Reply;
use crate::gate::{Action, Credentials, Gate, Permit, Sent};
use crate::meaning::{Meaning, Meanings};
use crate::refusal::{Refusal, Result};
use crate::rule::{Rule, Write, hash};

/// An idempotent upstream's answer may have this size, however small `body_max` is.
const ANSWER_BYTES_MIN: usize = 32 << 20;

pub(crate) fn action(
    credentials: Credentials,
    rule: &Rule,
    head: &Parts,
    content: &Content<'_>,
    captures: &Captures<'_>,
) -> Result<Action> {
    // Rails and PHP merge the query and the body.
    let agreed = |value, other: Option<String>, name: &str| match other.is_none() || other == value
    {
        true => Ok(value),
        false => Err(Refusal::invalid(format!(
            "the query and the body disagree on {name}"
        ))),
    };
    let values = |variable: &str| match variable.split_once('.') {
        Some(("header", name)) => Ok(header(&head.headers, name)?.map(Into::into)),
        Some(("query", name)) => agreed(
            field(query(head), name)?,
            content.value_if_readable(name)?,
            name,
        ),
        Some((_, name)) => agreed(content.value(name)?, field(query(head), name)?, name),
        None => Ok(captures
            .iter()
            .find(|it| it.0 == variable)
            .map(|it| it.1.clone())),
    };
    let mut operation = format!("{} {}", head.method, head.uri);
    // These say what a request does. Other headers may differ between its retries.
    for name in ["content-range", "destination", "soapaction", "x-amz-target"] {
        operation.extend(header(&head.headers, name)?.map(|value| format!("\n{name}: {value}")));
    }
    rule.action(Write {
        credentials,
        // The IETF's draft puts it in quotes, and most clients do not.
        intent: header(&head.headers, "idempotency-key")?.map(|it| it.trim_matches('"')),
        operation: &operation,
        content: content.digest,
        summary: request::summary(head),
        values: &values,
    })
}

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
    let meanings = rule.meanings.clone();
    let keying = Keying::of(rule, &action);
    if action.idempotent_for.is_some() {
        let bytes_max = site.settings.body_bytes_max().max(ANSWER_BYTES_MIN);
        // Nothing is streamed, because the answer may not be the last.
        let attempt = async move |permit: Permit| {
            keying.apply(request.headers_mut(), &permit);
            let is_repetition = permit.is_repetition;
            let answer = upstream.fetch(request, Some(permit), bytes_max).await?;
            Ok(with_outcome(answer, &meanings, is_repetition))
        };
        let passed = gate
            .pass_idempotent(action, move |permit| attempt.clone()(permit))
            .await;
        return answer::whole(
            passed.map_or_else(|refusal| answer::refused(&refusal), answer::passed),
        );
    }
    let call = |relay| {
        let send = move |permit: Permit| async move {
            keying.apply(request.headers_mut(), &permit);
            let call = permit.call;
            let response = upstream.call(request, Some(permit)).await?;
            receive(response, call, &meanings, relay).await
        };
        gate.pass(action, send).map_ok(answer::passed)
    };
    relay::respond(call, |rest| rest).await
}

/// Which `Idempotency-Key` the upstream gets. All attempts at one intent get the same.
#[derive(Clone, Copy)]
pub(crate) struct Keying {
    replaces_callers: bool,
    is_needed: bool,
}

impl Keying {
    pub(crate) fn of(rule: &Rule, action: &Action) -> Self {
        Self {
            replaces_callers: rule.replaces_key(),
            is_needed: action.idempotent_for.is_some(),
        }
    }

    pub(crate) fn apply(self, headers: &mut HeaderMap, permit: &Permit) {
        if headers.contains_key("idempotency-key") && !self.replaces_callers {
            return;
        }
        let key = match &permit.intent {
            // The upstream's keys are not kept apart by scope.
            Some((scope, intent)) => hash(&format!("{}\n{}", scope.as_str(), intent.as_str())),
            None if self.is_needed => permit.call.to_string(),
            None => return,
        };
        answer::set(headers, "idempotency-key", key);
    }
}

pub(crate) fn with_outcome(
    answer: Answer,
    meanings: &Meanings,
    is_repetition: bool,
) -> (Answer, Outcome) {
    let (head, body) = answer.into_parts();
    let meaning = match is_repetition {
        true => meanings.of_repetition(&head),
        false => meanings.of_answer(&head),
    };
    let outcome = outcome(meaning, &head, &body);
    (Answer::from_parts(head, body), outcome)
}

fn outcome(meaning: Meaning, head: &response::Parts, body: &[u8]) -> Outcome {
    match meaning {
        Meaning::Done => Outcome::Done(answer::encode(head.status, &head.headers, body)),
        Meaning::NotDone => Outcome::NotDone,
        Meaning::InDoubt => Outcome::InDoubt(format!("the upstream answered {}", head.status)),
    }
}

/// Reads the answer to its end, because the upstream may act until then.
/// Returns what it has not streamed.
async fn receive(
    response: Response<Reply>,
    call: Uuid,
    meanings: &Meanings,
    mut relay: Relay,
) -> Sent<Answer> {
    let (mut head, mut body) = response.into_parts();
    let meaning = meanings.of_answer(&head);
    if meaning == Meaning::InDoubt {
        answer::set(
            &mut head.headers,
            "epoch-reason",
            epoch_core::Reason::CallInDoubt,
        );
        answer::set(&mut head.headers, "epoch-call", call);
    }
    let kind = request::media_type(&head.headers).unwrap_or_default();
    let is_stream = ["text/event-stream", "application/x-ndjson"].contains(&kind.as_str());
    let (mut kept, mut rest) = (Vec::new(), Vec::new());
    while let Some(chunk) = body.chunk().await? {
        if kept.len() <= OUTCOME_BYTES_MAX {
            kept.extend_from_slice(&chunk);
        }
        rest.extend_from_slice(&chunk);
        // With a known length, the last chunk would complete the answer.
        if (is_stream || kept.len() > OUTCOME_BYTES_MAX) && !body.is_end_stream() {
            relay.stream(&head, std::mem::take(&mut rest).into()).await;
        }
    }
    let outcome = outcome(meaning, &head, &kept);
    Ok((Answer::from_parts(head, rest.into()), outcome))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::gate::Target;
    use crate::http::request::tests::{FORM, JSON, assert_invalid, head};
    use crate::settings::Settings;

    const SETTINGS: &str = "upstream = 'http://api.invalid'
    route = [
        { path = '/r/{id}', scope = 'r/{id}' },
        { path = '/query', scope = 'r/{query.id}' },
        { path = '/header', scope = 'r/{header.x-id}' },
        { path = '/body', scope = 'r/{body.id}' },
        { path = '/deep', scope = '{body.a.kind}/{body.ids.0}' },
        { path = '/keyed', scope = 'r/1', intent = '{header.idempotency-key}' },
    ]";

    fn site() -> Site {
        Site::new(Settings::parse(SETTINGS).unwrap(), true).unwrap()
    }

    fn action_of(site: &Site, head: &Parts, body: &str) -> Result<Action> {
        let path = request::segments(head.uri.path(), false).unwrap();
        let (rule, captures) = site
            .routes
            .iter()
            .find_map(|route| route.rule.as_ref().zip(route.matches(&head.method, &path)))
            .unwrap();
        let content = Content::of(head, body.as_bytes())?;
        action(site.credentials(head)?, rule, head, &content, &captures)
    }

    #[tokio::test]
    async fn a_write_gets_its_scope_from_its_values_and_stays_unchanged() {
        let site = site();
        #[rustfmt::skip]
        let cases = [
            ("PURGE /r/2", "", "", "r/2"),
            ("POST /keyed", "Idempotency-Key: 1", "", "r/1"),
            ("POST /header", "X-Id: 1", "", "r/1"),
            ("POST /query?id=1", "", "", "r/1"),
            ("POST /query?id=2", "", "", "r/2"),
            ("POST /body", JSON, r#"{"id":"2"}"#, "r/2"),
            ("POST /body", FORM, "id=1&a=b", "r/1"),
            ("POST /deep", JSON, r#"{"a":{"kind":"r"},"ids":[1]}"#, "r/1"),
        ];
        for case @ (line, headers, body, expected) in cases {
            let head = head(line, headers);
            let Target::Exactly(scope) = action_of(&site, &head, body).unwrap().target else {
                panic!("{case:?} has no exact scope");
            };
            assert_eq!(scope.as_str(), expected, "{case:?}");
            let outgoing = site.upstream.request(&head, body.into());
            assert_eq!(format!("{} {}", outgoing.method(), outgoing.uri()), line);
            assert_eq!(
                outgoing.into_body().collect().await.unwrap().to_bytes(),
                body
            );
        }
    }

    #[test]
    fn a_write_with_a_missing_or_ambiguous_value_is_refused() {
        let site = site();
        #[rustfmt::skip]
        let cases = [
            ("POST /keyed", "", "", "no value"),
            ("PUT /r/1", "Idempotency-Key: a\nIDEMPOTENCY-KEY: b", "", "twice"),
            ("PUT /r/1", "Epoch-Expected-Revision: 1\nEpoch-Expected-Revision: 2", "", "twice"),
            ("PUT /r/1", "Epoch-Expected-Revision: one", "", "whole number"),
            ("POST /header", "X-Id: 1\nx-id: 2", "", "twice"),
            ("POST /header", "X-Id: 1\nConnection: x-id", "", "must not list"),
            ("POST /query?id=1", FORM, "id=2", "disagree"),
            ("POST /query?id=1", FORM, "id=2&id=2", "twice"),
            ("POST /query?id=1", JSON, r#"{"id":2,"id":2}"#, "twice"),
            ("POST /query?id=1", JSON, r#"{"id":[2]}"#, "must be a string"),
            ("POST /query", "", "", "no value"),
            ("POST /query?id=1&id=2", "", "", "twice"),
            ("POST /query?id=1&%49D=2", "", "", "twice"),
            ("POST /body", JSON, r#"{"id":1,"id":2}"#, "twice"),
            ("POST /body", JSON, r#"{"id":2,"\u0069d":1}"#, "twice"),
            ("POST /body", JSON, r#"{"id":1,"ID":2}"#, "could be read as"),
            ("POST /body", JSON, r#"{"id":1}{"id":2}"#, "not valid"),
            ("POST /body", JSON, r#"[{"id":1},{"id":2}]"#, "no value"),
            ("POST /body", JSON, r#"{"id":[1]}"#, "must be a string"),
            ("POST /body", JSON, r#"{"id":1.0}"#, "must be a string"),
            ("POST /body", FORM, "id=1&id=2", "twice"),
            ("POST /deep", JSON, r#"{"a":{"kind":"s","kind":"r"},"ids":[1]}"#, "twice"),
            ("POST /deep", JSON, r#"{"a":{"kind":"r/x"},"ids":[1]}"#, "must not contain"),
        ];
        for case @ (line, headers, body, cause) in cases {
            assert_invalid(action_of(&site, &head(line, headers), body), cause, case);
        }
    }
}
