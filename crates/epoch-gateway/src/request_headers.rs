//! Decides which headers count when requests are compared, for a call whose intent is guessed from
//! the request.
//!
//! **Invariant:** a header is part of the request unless it is listed as ignored. Two requests that
//! differ in an unknown header may be two actions, and replaying the first would lose the second.

use epoch_core::PayloadDigest;
use hyper::HeaderMap;
use hyper::header::HeaderName;

use crate::http::upstream::HOP_BY_HOP;
use crate::settings::RuleSettings;

/// The headers that differ between a request and its retry. A `*` stands for any text.
const IGNORED: &[&str] = &[
    // Tracing.
    "b3 baggage newrelic request-id sentry-trace *traceparent tracestate uber-trace-id x-b3-*",
    "x-amzn-trace-id x-cloud-trace-context x-correlation-id x-datadog-* x-request-id *client-request-id",
    // Dates.
    "date x-amz-date x-ms-date",
    // The client's version and its count of retries.
    "amz-sdk-* sec-fetch-* user-agent x-stainless-* x-stripe-client-* x-goog-api-client *retry-count",
    // Proxies.
    "forwarded via x-envoy-* x-forwarded-* x-real-ip",
    // Credentials, which are renewed. `addressee.rs` compares them.
    "*api-key *apikey *authorization cookie *access-token *api-token *auth-token private-token",
    "*security-token *session-token x-vault-token *csrf-token *csrftoken *xsrf-token",
    // Headers that the gateway removes, replaces or reads. MCP's headers repeat the body, or name
    // the session.
    "accept-encoding content-length epoch-* epoch_* host idempotency-key mcp-*",
];

#[derive(Debug, thiserror::Error)]
#[error("ignored_headers has {0:?}; list names of headers, each with one * at most")]
pub(crate) struct NotAHeader(String);

/// A rule's ignored headers, in lower case.
pub(crate) struct IgnoredHeaders(Vec<String>);

impl IgnoredHeaders {
    pub(crate) fn new(settings: &RuleSettings) -> Result<Self, NotAHeader> {
        let defaults = IGNORED
            .iter()
            .chain(HOP_BY_HOP)
            .flat_map(|line| line.split(' '));
        let mut ignored: Vec<_> = defaults.map(str::to_owned).collect();
        for name in settings.ignored_headers.iter().flat_map(|words| &words.0) {
            if name.matches('*').count() > 1 || HeaderName::try_from(name).is_err() {
                return Err(NotAHeader(name.clone()));
            }
            ignored.push(name.to_ascii_lowercase());
        }
        Ok(Self(ignored))
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|ignored| match ignored.split_once('*') {
            Some((start, end)) => name
                .strip_prefix(start)
                .is_some_and(|rest| rest.ends_with(end)),
            None => name == ignored,
        })
    }

    /// The digest of the headers that are not ignored. Ledgers store it.
    pub(crate) fn digest(&self, headers: &HeaderMap) -> PayloadDigest {
        let mut lines: Vec<_> = headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .filter(|(name, value)| !self.has(name) && !accepts_anything(name, value))
            .collect();
        // The sort is stable, because the order of one header's lines has a meaning.
        lines.sort_by_key(|(name, _)| *name);
        let lines = lines.into_iter().map(|(name, value)| match name {
            "content-type" => [name.as_bytes(), b":", &without_boundary(value), b"\n"].concat(),
            _ => [name.as_bytes(), b":", value, b"\n"].concat(),
        });
        PayloadDigest::of(&lines.flatten().collect::<Vec<_>>())
    }
}

/// Whether this is an `Accept*` header that accepts anything. That means the same as no header, and
/// HTTP clients differ in whether they add it.
fn accepts_anything(name: &str, value: &[u8]) -> bool {
    name.starts_with("accept") && matches!(value, b"*" | b"*/*")
}

/// Removes the multipart boundary from a content type, because clients choose a new one for each
/// retry.
fn without_boundary(content_type: &[u8]) -> Vec<u8> {
    let parts = content_type
        .split(|byte| *byte == b';')
        .map(<[u8]>::trim_ascii);
    let parts: Vec<_> = parts
        .filter(|part| !part.starts_with(b"boundary="))
        .collect();
    parts.join(&b';')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::tests::head;
    use crate::settings::Settings;

    fn ignoring(names: &str) -> Result<IgnoredHeaders, NotAHeader> {
        let settings = Settings::parse(&format!("ignored_headers = '{names}'")).unwrap();
        IgnoredHeaders::new(&settings.rule)
    }

    #[test]
    fn a_header_is_part_of_the_request_unless_it_is_listed() {
        #[rustfmt::skip]
        let cases = [
            ("", "Content-Disposition: a", "Content-Disposition: b", false),
            ("", "X-Unknown: 1", "", false),
            ("", "X-Device-Token: 1", "X-Device-Token: 2", false),
            ("", "Content-Type: text/csv", "Content-Type: text/plain", false),
            ("", "Accept-Language: de", "Accept-Language: *", false),
            ("", "X-A: 1\nX-B: 2", "x-b: 2\nx-a: 1", true),
            ("", "Traceparent: 1\nX-Stainless-Retry-Count: 1", "Accept: */*", true),
            ("", "Content-Type: multipart/mixed; boundary=a", "Content-Type: multipart/mixed;boundary=b", true),
            ("X-Trace, X-Try-*", "X-Trace: 1\nX-Try-Count: 1\nDate: 1", "", true),
            ("", "X-Vault-Token: 1\nX-Ms-Client-Request-Id: 1\nX-Retry-Count: 1", "", true),
            ("X-*-Id", "X-Trace-Id: 1", "", true),
            ("X-Trace", "X-Trace-Of: 1", "", false),
            ("*", "X-Unknown: 1", "", true),
        ];
        for case @ (names, one, other, is_equal) in cases {
            let ignored = ignoring(names).unwrap();
            let [one, other] =
                [one, other].map(|lines| ignored.digest(&head("POST /", lines).headers));
            assert_eq!(one == other, is_equal, "{case:?}");
        }
        for wrong in ["X-Trace:", "X-*-*"] {
            assert!(ignoring(wrong).is_err(), "{wrong}");
        }
    }
}
