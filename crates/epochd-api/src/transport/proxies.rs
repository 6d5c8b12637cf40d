//! Calls that outlast a proxy's time-out.
//!
//! nginx waits 60 s for the head of a reply (its status and headers). It then marks the node as
//! dead, for all its clients. A call that may take longer therefore sends its head before that:
//!
//! - In gRPC the status comes last, so the head can go out [early](early_reply). After the head,
//!   nginx counts the connection's pings as activity. HAProxy counts only data.
//! - In JSON the head has the status. Behind a proxy, the call is therefore
//!   [ended](JsonProxy::limit) with 503, and its caller retries.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Version, header};
use axum::response::IntoResponse as _;
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::Frame;
use serde_json::json;
use tokio::time::{Interval, MissedTickBehavior};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap, MetadataValue};

use super::call::{Request, Response};
use crate::error::ApiError;

/// The header in which a proxy or its client gives the proxy's time-out, if that differs from
/// nginx's default.
const TIMEOUT_HEADER: &str = "epochd-proxy-timeout";
/// The default of nginx's `proxy_read_timeout` and `grpc_read_timeout`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
const TIMEOUTS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_hours(366 * 24);
/// How long before the proxy's time-out the head is sent. HAProxy times out at 50 s. The margin is
/// small, so that HAProxy ends the call with a 504 before any head is sent. That outcome is preferable,
/// because gRPC clients retry a 504, but not a reply that is cut off after its head.
const MARGIN: Duration = Duration::from_secs(5);
/// Headers that show that a request came through a proxy. By default nginx adds none of them, but a
/// request through nginx can be recognised by its use of HTTP/1.0.
const PROXY_HEADERS: [&str; 5] = [
    TIMEOUT_HEADER,
    "x-forwarded-for",
    "x-real-ip",
    "forwarded",
    "via",
];
/// Carries [`Api::keeps_wait_deadline`](crate::context::Api) from a follower to the leader.
const KEEPS_DEADLINE_HEADER: &str = "epochd-keeps-deadline";
/// A gRPC message without fields: not compressed, and of length 0.
const EMPTY_MESSAGE: &[u8] = &[0; 5];

/// The header with the proxy's time-out is malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BadTimeout;

impl From<BadTimeout> for ApiError {
    fn from(_: BadTimeout) -> Self {
        let why = "give the proxy's time-out as a duration from 1s to 366d, such as 30s";
        Self::field(TIMEOUT_HEADER, why)
    }
}

/// Returns how long the node may wait before it sends a reply's headers. That is the proxy's time-out
/// minus a margin.
fn silence_max(headers: &HeaderMap) -> Result<Duration, BadTimeout> {
    let timeout = match headers.get(TIMEOUT_HEADER) {
        None => TIMEOUT_DEFAULT,
        Some(value) => {
            let text = value.to_str().ok();
            let parsed = text.and_then(|text| epoch_proto::duration::parse(text).ok());
            parsed
                .filter(|timeout| TIMEOUTS.contains(timeout))
                .ok_or(BadTimeout)?
        }
    };
    Ok(timeout - MARGIN.min(timeout / 2))
}

/// Says when a gRPC call that is still running sends the headers (the head) of its reply.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EarlyHead {
    pub(crate) after: Duration,
    /// Whether empty messages follow the head, one every `after`, until the real reply begins.
    has_filler: bool,
}

impl EarlyHead {
    /// Returns `None` unless the call is an acquire or a backup. All other calls end within
    /// seconds.
    pub(crate) fn of(request: &Request) -> Option<Result<Self, BadTimeout>> {
        let has_filler = match request.uri().path() {
            "/epochd.v1.EpochService/Acquire" => false,
            "/epochd.v1.ClusterService/Backup" => true,
            _ => return None,
        };
        Some(silence_max(request.headers()).map(|silence| Self {
            // The empty messages also keep the call open through HAProxy, so they must begin before
            // its time-out of 50 s.
            after: if has_filler { silence / 2 } else { silence },
            has_filler,
        }))
    }
}

/// Returns a gRPC reply whose headers are sent now, and which continues with `reply` once that is
/// ready.
pub(crate) fn early_reply(head: EarlyHead, reply: BoxFuture<'static, Response>) -> Response {
    let filler = head.has_filler.then(|| {
        let mut ticks = tokio::time::interval(head.after);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    });
    let mut response = Response::new(Body::new(LateBody::Awaited { reply, filler }));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// The body of a reply whose head was sent early. Polling it runs the rest of the call, so the call
/// is dropped when its caller disconnects.
enum LateBody {
    Awaited {
        reply: BoxFuture<'static, Response>,
        filler: Option<Interval>,
    },
    Begun(Body),
}

impl http_body::Body for LateBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            let (reply, filler) = match &mut *self {
                Self::Begun(body) => return Pin::new(body).poll_frame(cx),
                Self::Awaited { reply, filler } => (reply, filler),
            };
            let Poll::Ready(reply) = reply.as_mut().poll(cx) else {
                let Some(ticks) = filler else {
                    return Poll::Pending;
                };
                ready!(ticks.poll_tick(cx));
                return Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(EMPTY_MESSAGE)))));
            };
            let (mut parts, body) = reply.into_parts();
            *self = Self::Begun(body);
            // A gRPC refusal consists of headers without a body. A head was already sent, so send
            // these headers as trailers.
            if parts.headers.contains_key(Status::GRPC_STATUS) {
                parts.headers.remove(header::CONTENT_TYPE);
                return Poll::Ready(Some(Ok(Frame::trailers(parts.headers))));
            }
        }
    }
}

/// The proxy through which a JSON request came, if the request shows signs of a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JsonProxy {
    /// The time for which the proxy waits for the response headers, minus a margin. `None` if there is
    /// no proxy.
    silence_max: Option<Duration>,
}

impl<S: Sync> FromRequestParts<S> for JsonProxy {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, ApiError> {
        let has = |name: &&str| parts.headers.contains_key(*name);
        let is_proxied = parts.version == Version::HTTP_10 || PROXY_HEADERS.iter().any(has);
        let silence_max = is_proxied.then(|| silence_max(&parts.headers));
        Ok(Self {
            silence_max: silence_max.transpose()?,
        })
    }
}

impl JsonProxy {
    /// Whether the proxy would give up before a wait of this length ends.
    pub(crate) fn cuts(self, wait: Duration) -> bool {
        self.silence_max.is_some_and(|silence| wait > silence)
    }

    /// Runs a call, and replies 503 with `detail` if the proxy is about to give up.
    ///
    /// The 503 has no `reason` field, like a proxy's own 503. Callers retry such a reply, but would
    /// stop at a reason that they do not know.
    pub(crate) async fn limit(
        self,
        call: impl Future<Output = axum::response::Response>,
        detail: &str,
    ) -> axum::response::Response {
        let Some(silence_max) = self.silence_max else {
            return call.await;
        };
        let reply = tokio::time::timeout(silence_max, call).await;
        reply.unwrap_or_else(|_elapsed| {
            let code = StatusCode::SERVICE_UNAVAILABLE;
            let problem = json!({
                "type": "about:blank",
                "title": code.canonical_reason(),
                "status": code.as_u16(),
                "detail": detail,
            });
            // Send `Retry-After`. Without it, the pauses of `curl --retry` would soon grow longer than
            // the time for which the cluster keeps the caller's place in the queue.
            let headers = [
                (header::CONTENT_TYPE, "application/problem+json"),
                (header::RETRY_AFTER, "1"),
            ];
            (code, headers, problem.to_string()).into_response()
        })
    }
}

/// Tells the leader that a forwarded acquire does not restart its wait.
pub(crate) fn keep_wait_deadline(forwarded: &mut MetadataMap) {
    forwarded.insert(KEEPS_DEADLINE_HEADER, MetadataValue::from_static("1"));
}

pub(crate) fn keeps_wait_deadline(forwarded: &HeaderMap<HeaderValue>) -> bool {
    forwarded.contains_key(KEEPS_DEADLINE_HEADER)
}

#[cfg(test)]
mod tests;
