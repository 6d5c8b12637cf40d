//! The upstream: what the gateway changes in a request to it, and in its response.
//!
//! **Invariants:**
//!
//! - Only a read is ever repeated here. A write's repetition is the gate's decision, because the
//!   first try may have taken effect.
//! - No `Epoch-*` header is passed on, in either direction. The upstream could write with a
//!   caller's certificate, and its headers could pass for the gateway's refusals. The gateway adds
//!   only its own `Epoch-Call`.

mod addresses;
mod early_answer;
mod pool;
mod setup;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::header::{CONNECTION, CONTENT_LENGTH, HeaderName, HeaderValue, LOCATION};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, Response, StatusCode, Uri, Version};
use percent_encoding::{CONTROLS, percent_encode};

use self::pool::Pool;
pub(crate) use self::pool::{Outgoing, Reply};
use super::access::Admitted;
use super::answer::{self, Answer, set, whole};
use super::body::Body;
use super::request::{is_read, lists, media_type};
use crate::gate::{Failure, Permit};
use crate::refusal::Refusal;

/// Headers that apply to a single connection (RFC 9110, section 7.6.1).
const HOP_BY_HOP: &[&str] = &[
    "connection",
    "expect",
    "http2-settings",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

pub(crate) struct Upstream {
    /// The origin and `prefix`.
    pub(super) url: String,
    /// The upstream's identity: its whole URL, and the `Host` that it gets, which `header_file` can
    /// change.
    pub(super) name: String,
    /// The prefix for each forwarded path. `prefix`, `mcp_path` and `public_url` have no final
    /// slash, and may be empty.
    prefix: String,
    pub(super) mcp_path: String,
    pub(super) public_url: String,
    /// The gateway's own headers for the upstream, which replace the caller's.
    pub(super) headers: HeaderMap,
    pool: Arc<Pool>,
}

impl Upstream {
    /// Resolves the upstream's host name in advance, so that the first write's permit does not
    /// expire during the lookup.
    pub(crate) async fn look_up(&self) {
        if let Err(error) = self.pool.addresses.look_up().await {
            tracing::warn!(%error, "the upstream's name does not resolve");
        }
    }

    /// Builds the upstream's request from the caller's. It removes the gateway's headers, and
    /// frames the body anew.
    pub(crate) fn request(&self, head: &Parts, body: Bytes) -> Outgoing {
        let mut head = head.clone();
        head.version = Version::HTTP_11;
        strip(&mut head.headers);
        for (name, value) in &self.headers {
            head.headers.insert(name, value.clone());
        }
        if body.is_empty() && is_read(&head.method) {
            head.headers.remove(CONTENT_LENGTH);
        } else {
            head.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        Request::from_parts(head, Full::new(body))
    }

    /// Sends a request at most once. Use this when the gateway reads or stores the answer.
    pub(crate) async fn call(
        &self,
        mut request: Outgoing,
        permit: Option<Permit>,
    ) -> Result<Response<Reply>, Failure> {
        set(request.headers_mut(), "accept-encoding", "identity");
        if let Some(permit) = &permit {
            set(request.headers_mut(), "epoch-call", permit.call);
        }
        self.send(request, false, permit).await
    }

    /// Like [`call`](Self::call), but also reads the whole answer.
    pub(crate) async fn fetch(
        &self,
        request: Outgoing,
        permit: Option<Permit>,
        bytes_max: usize,
    ) -> Result<Answer, Failure> {
        let (head, body) = self.call(request, permit).await?.into_parts();
        Ok(Answer::from_parts(head, body.whole(bytes_max).await?))
    }

    /// Forwards a request that needs no fence, and streams its answer.
    pub(crate) async fn pass(
        &self,
        _admitted: Admitted,
        head: &Parts,
        body: Bytes,
        within: Duration,
    ) -> Response<Body> {
        let is_read = is_read(&head.method);
        let sending = async {
            match self
                .send(self.request(head, body.clone()), is_read, None)
                .await
            {
                // Retry a read once: the upstream may have closed the idle connection at that
                // moment.
                Err(Failure::Lost(_)) if is_read => {
                    self.send(self.request(head, body), false, None).await
                }
                sent => sent,
            }
        };
        let (status, cause) = match tokio::time::timeout(within, sending).await {
            Ok(Ok(response)) => return response.map(|body| body.boxed_unsync()),
            Ok(Err(Failure::NotSent(cause))) => {
                return whole(answer::refused(&Refusal::not_forwarded(cause)));
            }
            Ok(Err(Failure::Lost(cause))) => (StatusCode::BAD_GATEWAY, cause),
            Err(_) => (
                StatusCode::GATEWAY_TIMEOUT,
                format!("the upstream gave no answer within {within:?}"),
            ),
        };
        let mut answer = answer::typed("text/plain; charset=utf-8", cause);
        *answer.status_mut() = status;
        whole(answer)
    }

    async fn send(
        &self,
        mut request: Outgoing,
        can_repeat: bool,
        permit: Option<Permit>,
    ) -> Result<Response<Reply>, Failure> {
        if !self.prefix.is_empty() {
            let uri = Uri::try_from(format!("{}{}", self.prefix, request.uri()));
            *request.uri_mut() = uri.map_err(|error| Failure::NotSent(error.to_string()))?;
        }
        let mut response = self.pool.send(request, can_repeat, permit).await?;
        *response.version_mut() = Version::HTTP_11;
        let headers = response.headers_mut();
        strip(headers);
        self.point_at_gateway(headers);
        Ok(response)
    }

    /// Rewrites the URLs in `Location` and `Link`.
    fn point_at_gateway(&self, headers: &mut HeaderMap) {
        // Servers also send bytes that are not ASCII. Percent-encoded, they name the same URL.
        let encoded = |url: &HeaderValue| percent_encode(url.as_bytes(), CONTROLS).to_string();
        if let Some(location) = headers
            .get(LOCATION)
            .and_then(|location| self.own_url(&encoded(location)))
        {
            set(headers, "location", location);
        }
        // Rewrite `Link` only if `public_url` is set. Clients follow these links to get the next
        // page, and most accept only absolute URLs.
        if !self.public_url.is_empty()
            && let hyper::header::Entry::Occupied(mut links) = headers.entry(hyper::header::LINK)
        {
            for link in links.iter_mut() {
                let own = String::from_utf8_lossy(link.as_bytes()).replace(
                    &format!("<{}/", self.url),
                    &format!("<{}/", self.public_url),
                );
                *link = own.into_bytes().try_into().unwrap_or_else(|_| link.clone());
            }
        }
    }

    /// Rewrites a URL of the upstream into the gateway's URL, so that no redirect bypasses the
    /// gateway. The scheme is ignored: behind a proxy, servers often name the wrong one.
    fn own_url(&self, location: &str) -> Option<String> {
        let is_path = location.starts_with('/') && !location.starts_with("//");
        let path = match is_path {
            true => location.to_owned(),
            false => {
                let (host, path) = host_and_path(location)?;
                let (own_host, _) = host_and_path(&self.url)?;
                (host == own_host).then_some(path)?
            }
        };
        let rest = path.strip_prefix(&self.prefix)?;
        (rest.starts_with('/') && !rest.starts_with("//"))
            .then(|| format!("{}{rest}", self.public_url))
    }
}

/// Splits `http://host/path` or `//host/path`. The host is in lower case and has no default port.
/// The path includes the query.
fn host_and_path(url: &str) -> Option<(String, String)> {
    let rest = match url.strip_prefix("//") {
        Some(rest) => rest,
        None => url.split_once("://")?.1,
    };
    let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let host = match host.rsplit_once(':') {
        Some((name, "80" | "443")) => name,
        _ => host,
    };
    let path = path.trim_prefix('/');
    Some((host.to_ascii_lowercase(), format!("/{path}")))
}

pub(crate) fn is_event_stream(headers: &HeaderMap) -> bool {
    media_type(headers).is_ok_and(|kind| kind == "text/event-stream")
}

/// Removes the hop-by-hop headers, and the gateway's own.
fn strip(headers: &mut HeaderMap) {
    let is_chunked = headers.contains_key(hyper::header::TRANSFER_ENCODING);
    let is_dropped = |name: &&HeaderName| {
        let name = name.as_str();
        name.starts_with("epoch-")
            || name.starts_with("epoch_")
            || HOP_BY_HOP.contains(&name)
            || is_chunked && name == "content-length"
            || headers
                .get_all(CONNECTION)
                .iter()
                .any(|value| lists(value.as_bytes(), name))
    };
    for name in headers
        .keys()
        .filter(is_dropped)
        .cloned()
        .collect::<Vec<_>>()
    {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    #[test]
    fn each_form_of_the_upstreams_url_points_at_the_gateway() {
        let settings = "upstream = 'http://up'\npublic_url = 'https://gate'";
        let upstream = Upstream::new(&Settings::parse(settings).unwrap()).unwrap();
        for (name, sent, expected) in [
            ("location", "http://up/a?n=é", "https://gate/a?n=%C3%A9"),
            ("location", "//up/a", "https://gate/a"),
            ("location", "/a?b=http://c/", "https://gate/a?b=http://c/"),
            ("location", "HTTP://UP:80/A", "https://gate/A"),
            ("location", "https://up:443?a", "https://gate/?a"),
            ("location", "http://up:81/a", "http://up:81/a"),
            ("location", "//other/é", "//other/é"),
            (
                "link",
                "<http://up/a>; title=\"é\"",
                "<https://gate/a>; title=\"é\"",
            ),
        ] {
            let mut headers = HeaderMap::new();
            set(&mut headers, name, sent);
            upstream.point_at_gateway(&mut headers);
            assert_eq!(headers[name].as_bytes(), expected.as_bytes(), "{sent}");
        }
    }
}
