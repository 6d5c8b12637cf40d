//! Does what `http/write.rs` does, but without sockets.

use std::sync::Arc;

use hyper::HeaderMap;
use hyper::http::request::Parts;
use uuid::Uuid;

use crate::gate::{Failure, Gate, Permit};
use crate::http::answer::{self, Answer};
use crate::http::keying::Keying;
use crate::http::request::{Content, segments};
use crate::http::site::Site;
use crate::http::{action, write};

/// Returns the call's id, and the caller's answer. `serve` plays the upstream, and receives the
/// headers that the upstream would get.
pub(super) async fn post<F>(
    site: &Site,
    gate: Arc<Gate>,
    mut head: Parts,
    serve: impl Fn(HeaderMap, Permit) -> F + Clone + Send + Sync + 'static,
) -> (Uuid, Answer)
where
    F: Future<Output = Result<Answer, Failure>> + Send + 'static,
{
    let path = segments(head.uri.path(), false).unwrap();
    let route = site
        .routes
        .iter()
        .find(|route| route.matches(&head.method, &path).is_some());
    let rule = route.unwrap().rule.as_ref().unwrap();
    let content = Content::of(&head, b"").unwrap();
    let credentials = site.credentials(&head).unwrap();
    let action = action::of_write(credentials, rule, &head, &content, &Vec::new()).unwrap();

    let call = action.call.as_ref().unwrap().id;
    let naming = action.naming;
    let keying = Keying::of(rule, &action);
    let effects = action.effects.clone();
    let send = async move |permit: Permit| {
        keying.apply(&mut head.headers, &permit);
        let is_repetition = permit.is_repetition;
        let answer = serve(head.headers, permit).await?;
        Ok(write::with_ending(answer, &effects, is_repetition))
    };
    let passed = match action.idempotent_for {
        Some(_) => {
            gate.pass_idempotent(action, move |permit| send.clone()(permit))
                .await
        }
        None => gate.pass(action, send).await,
    };
    let answer = passed.map_or_else(
        |refusal| answer::refused(&refusal),
        |passed| answer::passed(passed, naming),
    );
    (call, answer)
}
