//! The upstream: what the gateway changes in a request to it, and in its response.

mod pool;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use epoch_client::Tls;
use http_body_util::{BodyExt as _, Full};
use hyper::header::{CONNECTION, CONTENT_LENGTH, HOST, HeaderName, LOCATION};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, Response, StatusCode, Uri, Version};

use self::pool::Pool;
pub(crate) use self::pool::{Outgoing, Reply};
use super::answer::{self, Answer, header_line, set, whole};
use super::body::Body;
use super::request::{is_read, lists, media_type};
use crate::gate::{Failure, Permit};
use crate::refusal::Refusal;
use crate::settings::{Settings, pair, read_text};

/// They concern one connection (RFC 9110, section 7.6.1).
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
    /// Its whole URL, and the `Host` that it gets, which `header_file` can change.
    pub(super) name: String,
    /// Put before each path. This and the next two have no final slash, and may be empty.
    prefix: String,
    pub(super) mcp_path: String,
    pub(super) public_url: String,
    /// They replace the caller's.
    pub(super) headers: HeaderMap,
    pool: Arc<Pool>,
}

impl Upstream {
    pub(super) fn new(settings: &Settings) -> Result<Self> {
        let uri = parse_url(settings.upstream.as_deref(), "upstream")?;
        let (prefix, mcp_path) = match (settings.mcp, uri.path().trim_end_matches('/')) {
            (Some(true), "") => ("", settings.rule.path.as_deref().unwrap_or("/mcp")),
            (Some(true), path) => ("", path),
            (_, path) => (path, ""),
        };
        let scheme = uri.scheme_str().unwrap_or_default();
        let host = uri.authority().map_or("", |it| it.as_str());
        let mut headers = HeaderMap::from_iter([(HOST, host.parse()?)]);
        if let Some(path) = &settings.header_file {
            headers.extend(parse_headers(&read_text(path)?).context("header_file")?);
        }
        let ca = settings.upstream_ca.as_deref();
        let pair = pair(
            &settings.upstream_cert,
            &settings.upstream_key,
            "upstream_cert and upstream_key",
        )?;
        ensure!(
            scheme == "https" || ca.is_none() && pair.is_none(),
            "upstream_ca and upstream_cert need an https:// upstream"
        );
        let tls = (scheme == "https")
            .then(|| Tls::from_files(ca, pair))
            .transpose()?;
        let public_url = match settings.public_url.as_deref() {
            None => String::new(),
            given => parse_url(given, "public_url")?.to_string(),
        };
        let virtual_host = String::from_utf8_lossy(headers[HOST].as_bytes());
        Ok(Self {
            name: format!(
                "{scheme}://{host}{prefix}{} {virtual_host}",
                mcp_path.trim_end_matches('/')
            ),
            url: format!("{scheme}://{host}{prefix}"),
            prefix: prefix.to_owned(),
            mcp_path: mcp_path.trim_end_matches('/').to_owned(),
            public_url: public_url.trim_end_matches('/').to_owned(),
            headers,
            pool: Pool::new(uri.clone(), tls),
        })
    }

    /// The caller's request for the upstream: without the gateway's headers, and framed anew.
    pub(crate) fn request(&self, head: &Parts, body: Bytes) -> Outgoing {
        let mut head = head.clone();
        head.version = Version::HTTP_11;
        strip(&mut head.headers);
        for (name, value) in &self.headers {
            head.headers.insert(name, value.clone());
        }
        match body.is_empty() && is_read(&head.method) {
            true => head.headers.remove(CONTENT_LENGTH),
            false => head.headers.insert(CONTENT_LENGTH, body.len().into()),
        };
        Request::from_parts(head, Full::new(body))
    }

    /// Sends a request whose answer the gateway reads or stores, at most once.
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

    /// As [`call`](Self::call), and reads all of the answer.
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
    pub(crate) async fn pass(&self, head: &Parts, body: Bytes, within: Duration) -> Response<Body> {
        let is_read = is_read(&head.method);
        let sending = async {
            match self
                .send(self.request(head, body.clone()), is_read, None)
                .await
            {
                // The upstream may have closed the idle connection just then.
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
        if let Some(location) = headers
            .get(LOCATION)
            .and_then(|it| self.own_url(it.to_str().ok()?))
        {
            set(headers, "location", location);
        }
        // Clients follow links for their next page, and most take only absolute ones.
        if !self.public_url.is_empty()
            && let hyper::header::Entry::Occupied(mut links) = headers.entry(hyper::header::LINK)
        {
            for link in links.iter_mut() {
                let own = String::from_utf8_lossy(link.as_bytes()).replace(
                    &format!("<{}/", self.url),
                    &format!("<{}/", self.public_url),
                );
                *link = own.try_into().unwrap_or_else(|_| link.clone());
            }
        }
        Ok(response)
    }

    /// A URL of the upstream as one of the gateway, so that no redirect leads around it. The scheme
    /// does not count: behind a proxy, servers often name the wrong one.
    fn own_url(&self, location: &str) -> Option<String> {
        let rest = match location.starts_with('/') {
            true => location.strip_prefix(&self.prefix)?,
            false => location
                .split_once("://")?
                .1
                .strip_prefix(self.url.split_once("://")?.1)?,
        };
        (rest.starts_with('/') && !rest.starts_with("//"))
            .then(|| format!("{}{rest}", self.public_url))
    }
}

pub(crate) fn is_event_stream(headers: &HeaderMap) -> bool {
    media_type(headers).is_ok_and(|it| it == "text/event-stream")
}

/// Removes the headers of one connection, and the gateway's own.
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
                .any(|it| lists(it.as_bytes(), name))
    };
    for name in Vec::from_iter(headers.keys().filter(is_dropped).cloned()) {
        headers.remove(name);
    }
}

/// No error repeats the URL: it may hold a password.
fn parse_url(url: Option<&str>, name: &str) -> Result<Uri> {
    let uri = url.and_then(|it| epoch_core::trimmed(it).parse::<Uri>().ok());
    let uri = uri.filter(|it| matches!(it.scheme_str(), Some("http" | "https")));
    let uri =
        uri.with_context(|| format!("give {name} as a URL that begins with http:// or https://"))?;
    let host = uri.authority().map_or("", |it| it.as_str());
    ensure!(
        uri.query().is_none() && !host.contains('@'),
        "{name} takes no user or query; put credentials into header_file"
    );
    ensure!(
        uri.port().is_some() || uri.host() == Some(host),
        "the port of {name} is not valid"
    );
    Ok(uri)
}

fn parse_headers(text: &str) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with('#') {
            let wrong =
                || format!("line {number} is not a header, such as `Authorization: Bearer TOKEN`");
            let (name, mut value) = header_line(line.as_bytes()).with_context(wrong)?;
            value.set_sensitive(true);
            headers.insert(name, value);
        }
    }
    strip(&mut headers);
    ensure!(!headers.is_empty(), "it has no header");
    Ok(headers)
}
