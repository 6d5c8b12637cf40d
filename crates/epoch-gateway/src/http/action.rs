//! Reads from an HTTP write what its rule needs: the variables, the intent id and the operation.
//!
//! **Invariant:** a variable has the value that the upstream will see, or the write is refused.
//! Otherwise a caller could pass the fence of one scope and change the resource of another.

use hyper::http::request::Parts;

use super::request::{self, Content, field, header, query};
use super::route::Captures;
use crate::gate::{Action, Credentials};
use crate::refusal::{Refusal, Result};
use crate::rule::{Rule, Write};

pub(crate) fn of_write(
    credentials: Credentials,
    rule: &Rule,
    head: &Parts,
    content: &Content<'_>,
    captures: &Captures<'_>,
) -> Result<Action> {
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
            .find(|(name, _)| *name == variable)
            .map(|(_, value)| value.clone())),
    };
    let mut operation = format!("{} {}", head.method, head.uri);
    // These headers determine what a request does. All other headers may differ between retries.
    for name in ["content-range", "destination", "soapaction", "x-amz-target"] {
        operation.extend(header(&head.headers, name)?.map(|value| format!("\n{name}: {value}")));
    }
    // The IETF's draft puts the key in quotes, but most clients do not.
    let intent = header(&head.headers, "idempotency-key")?.map(|key| key.trim_matches('"'));
    if let Some(key) = intent.filter(|_| rule.relies_on_key()) {
        credentials.block.refuse_random_key(key)?;
    }
    rule.action(Write {
        credentials,
        intent,
        operation: &operation,
        content: content.digest,
        summary: request::summary(head),
        values: &values,
    })
}

/// Refuses a field that has different values in the query and in the body. Rails and PHP merge the
/// two.
fn agreed(value: Option<String>, other: Option<String>, name: &str) -> Result<Option<String>> {
    if other.is_some_and(|other| Some(other) != value) {
        let detail = format!("the query and the body disagree on {name}");
        return Err(Refusal::invalid(detail));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::gate::Target;
    use crate::http::request::tests::{FORM, JSON, assert_invalid, head};
    use crate::http::site::Site;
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
        of_write(site.credentials(head)?, rule, head, &content, &captures)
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
