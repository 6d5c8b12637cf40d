//! An HTTP write: its action, and its way to the upstream and back.

use std::sync::Arc;

use bytes::Bytes;
use epoch_guard::ledger::OUTCOME_BYTES_MAX;
use futures::TryFutureExt as _;
use hyper::Response;
use hyper::http::request::Parts;

use super::answer::{self, Answer};
use super::body::Body;
use super::relay::{self, Relay};
use super::request::{self, Content, field, header, query};
use super::route::{Captures, Route};
use super::site::Site;
use super::upstream::{Reply, is_event_stream};
use crate::gate::{Action, Credentials, Gate, Permit, Sent};
use crate::refusal::{Refusal, Result};
use crate::rule::{Rule, Write, hash};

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
            content.value(name).unwrap_or(None),
            name,
        ),
        Some((_, name)) => agreed(content.value(name)?, field(query(head), name)?, name),
        None => Ok(captures
            .iter()
            .find(|it| it.0 == variable)
            .map(|it| it.1.clone())),
    };
    rule.action(Write {
        credentials,
        // The IETF's draft puts it in quotes, and most clients do not.
        intent: header(&head.headers, "idempotency-key")?.map(|it| it.trim_matches('"')),
        expected_revision: header(&head.headers, "epoch-expected-revision")?,
        operation: &format!("{} {}", head.method, head.uri),
        content: content.digest,
        summary: request::summary(head),
        values: &values,
    })
}

pub(super) async fn pass(
    gate: &Arc<Gate>,
    site: &Site,
    route: &Arc<Route>,
    action: Action,
    head: &Parts,
    body: Bytes,
) -> Response<Body> {
    let mut request = site.upstream.request(head, body);
    let (gate, upstream, route) = (gate.clone(), site.upstream.clone(), route.clone());
    let call = |relay| {
        let send = |permit: Permit| async move {
            if let Some((scope, intent)) = &permit.intent
                && !request.headers().contains_key("idempotency-key")
            {
                // The upstream's keys are not kept apart by scope.
                let key = hash(&format!("{}\n{}", scope.as_str(), intent.as_str()));
                answer::set(request.headers_mut(), "idempotency-key", key);
            }
            receive(upstream.call(request, Some(permit)).await?, &route, relay).await
        };
        gate.pass(action, send).map_ok(answer::passed)
    };
    relay::respond(call, |_streamed| Bytes::new()).await
}

/// Reads the answer to its end, because the upstream may act until then.
async fn receive(response: Response<Reply>, route: &Route, mut relay: Relay) -> Sent<Answer> {
    let (head, mut body) = response.into_parts();
    let (mut kept, mut is_streamed) = (Vec::new(), is_event_stream(&head.headers));
    while let Some(mut chunk) = body.chunk().await? {
        if kept.len() <= OUTCOME_BYTES_MAX {
            kept.extend_from_slice(&chunk);
        }
        if !is_streamed && kept.len() > OUTCOME_BYTES_MAX {
            (is_streamed, chunk) = (true, kept.clone().into());
        }
        if is_streamed {
            relay.stream(&head, chunk).await;
        }
    }
    let outcome = route.outcome(head.status, || {
        answer::encode(head.status, &head.headers, &kept)
    });
    Ok((Answer::from_parts(head, kept.into()), outcome))
}
