//! Connections to the upstream.
//!
//! **Invariant:** a request is written at most once, and its permit is checked after all waiting
//! for a connection. [`Failure::NotSent`] is reported only if the upstream cannot have read the
//! request. The gate closes such a call as not done, so a wrong report lets a retry repeat its
//! effect.
//!
//! hyper's own pool cannot check a permit between connecting and sending, or keep writes off
//! connections that the upstream is about to close.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use epoch_client::Tls;
use epoch_core::error_chain;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Request, Response, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use tower::ServiceExt as _;

use super::addresses::UpstreamAddresses;
use super::early_answer::ReadsOn;
use crate::clock::uptime;
use crate::gate::{Failure, Permit};

/// A write reuses a connection only if it has been idle for less than this. If the upstream closes
/// the connection just as a write is sent, the call ends in doubt. gunicorn closes connections
/// after 2 s of idleness.
const WRITE_IDLE_MAX: Duration = Duration::from_millis(750);
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The time-out for connecting. It is shorter than a permit's life, so that a new connection can
/// still be used.
const CONNECT_WITHIN: Duration = Duration::from_secs(4);
/// How long to wait for a pooled connection to be ready. One that takes longer is still sending a
/// body that the upstream did not wait for.
const READY_WITHIN: Duration = Duration::from_millis(50);

pub(crate) type Outgoing = Request<Full<Bytes>>;
type Connection = SendRequest<Full<Bytes>>;

pub(super) struct Pool {
    origin: Uri,
    pub(super) addresses: UpstreamAddresses,
    tls: Option<Tls>,
    /// The idle connections, oldest first, each with the time when it became idle.
    idle: Mutex<VecDeque<(Connection, Duration)>>,
}

impl Pool {
    pub(super) fn new(origin: Uri, tls: Option<Tls>) -> Arc<Self> {
        Arc::new(Self {
            addresses: UpstreamAddresses::of(&origin),
            origin,
            tls,
            idle: Mutex::default(),
        })
    }

    /// Writes the request at most once. A failed request is tried on another connection only if
    /// hyper hands it back, which hyper does only if it has written none of the request.
    pub(super) async fn send(
        self: &Arc<Self>,
        mut request: Outgoing,
        can_repeat: bool,
        permit: Option<Permit>,
    ) -> Result<Response<Reply>, Failure> {
        let idle_max = if can_repeat { IDLE_MAX } else { WRITE_IDLE_MAX };
        loop {
            let reused = self.reuse(idle_max).await;
            let is_reused = reused.is_some();
            let mut connection = match reused {
                Some(connection) => connection,
                None => {
                    let connected = Box::pin(self.connect()).await;
                    connected.map_err(|error| {
                        Failure::NotSent(format!("the upstream is unreachable: {error:#}"))
                    })?
                }
            };
            if let Some(permit) = &permit {
                permit.check()?;
            }
            // Do not reuse a connection after a HEAD, because some servers close it without saying
            // so.
            let is_kept = request.method() != hyper::Method::HEAD;
            let mut error = match connection.try_send_request(request).await {
                Ok(response) => {
                    let from = is_kept.then(|| (connection, Arc::clone(self), uptime()));
                    let may_end_by_reset = is_refusal_without_length(&response);
                    return Ok(response.map(|body| Reply {
                        body,
                        may_end_by_reset,
                        from,
                        is_read: false,
                    }));
                }
                Err(error) => error,
            };
            request = match error.take_message() {
                // The idle connection was closed before any byte was written. Try another.
                Some(request) if is_reused => request,
                Some(_) => {
                    return Err(Failure::NotSent(
                        "the upstream closed the connection".into(),
                    ));
                }
                None => return Err(unanswered(&error.into_error())),
            };
        }
    }

    /// Returns the connection that was used last, if it has been idle for less than `idle_max`.
    async fn reuse(&self, idle_max: Duration) -> Option<Connection> {
        loop {
            let now = uptime();
            let (mut connection, since) = {
                let mut idle = self.idle.lock();
                idle.pop_front_if(|(_, since)| *since + IDLE_MAX < now);
                idle.pop_back()?
            };
            if now < since + idle_max
                && (connection.is_ready()
                    || matches!(timeout(READY_WITHIN, connection.ready()).await, Ok(Ok(()))))
            {
                return Some(connection);
            }
        }
    }

    async fn connect(&self) -> anyhow::Result<Connection> {
        let addresses = self.addresses.look_up().await?;
        timeout(CONNECT_WITHIN, self.connect_to(addresses)).await?
    }

    async fn connect_to(&self, addresses: Vec<SocketAddr>) -> anyhow::Result<Connection> {
        let resolved =
            move |_name| std::future::ready(std::io::Result::Ok(addresses.clone().into_iter()));
        let mut tcp = HttpConnector::new_with_resolver(tower::service_fn(resolved));
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(IDLE_MAX));
        let stream = ReadsOn(tcp.oneshot(self.origin.clone()).await?.into_inner());
        let stream = match &self.tls {
            Some(tls) => {
                let name = self
                    .origin
                    .host()
                    .unwrap_or_default()
                    .replace(['[', ']'], "");
                let tls = TlsConnector::from(Arc::new(tls.http_config()));
                Either::Left(Box::new(tls.connect(name.try_into()?, stream).await?))
            }
            None => Either::Right(stream),
        };
        let (connection, driver) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(driver);
        Ok(connection)
    }
}

/// Whether the response is a 4xx without a known length. Such a body ends when the connection does,
/// and an upstream that has not read the request ends the connection with a reset.
fn is_refusal_without_length(response: &Response<Incoming>) -> bool {
    let has_length = response.body().size_hint().exact().is_some()
        || response
            .headers()
            .contains_key(hyper::header::TRANSFER_ENCODING);
    response.status().is_client_error() && !has_length
}

/// Classifies a request that got no answer. In TLS 1.3, a server refuses a client's certificate
/// after the client has begun to send, but reads none of the request.
fn unanswered(error: &hyper::Error) -> Failure {
    use rustls::AlertDescription::{
        BadCertificate, CertificateExpired, CertificateRequired, UnknownCA,
    };
    let io =
        std::error::Error::source(error).and_then(|source| source.downcast_ref::<std::io::Error>());
    match io.and_then(|io| io.get_ref()?.downcast_ref()) {
        Some(rustls::Error::AlertReceived(
            BadCertificate | CertificateExpired | CertificateRequired | UnknownCA,
        )) => Failure::NotSent("the upstream demands a valid upstream_cert of the gateway".into()),
        _ => lost(error),
    }
}

fn lost(error: &dyn std::error::Error) -> Failure {
    Failure::Lost(format!(
        "the upstream's answer was lost: {}",
        error_chain(error)
    ))
}

/// The body of a response. Once it is read, its connection returns to the pool.
pub(crate) struct Reply {
    body: Incoming,
    may_end_by_reset: bool,
    /// The connection, its pool, and when the response's head arrived. The upstream may count the
    /// connection as idle from that time on.
    from: Option<(Connection, Arc<Pool>, Duration)>,
    is_read: bool,
}

impl Reply {
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, Failure> {
        let frame = self
            .frame()
            .await
            .transpose()
            .map_err(|error| lost(&error))?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    pub(crate) async fn whole(self, bytes_max: usize) -> Result<Bytes, Failure> {
        let read = http_body_util::Limited::new(self, bytes_max)
            .collect()
            .await;
        Ok(read.map_err(|error| lost(&*error))?.to_bytes())
    }
}

impl Body for Reply {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<std::io::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.is_read = frame.is_none();
        let frame = frame.filter(|frame| frame.is_ok() || !self.may_end_by_reset);
        Poll::Ready(frame.map(|frame| frame.map_err(std::io::Error::other)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if let Some((connection, pool, since)) = self.from.take()
            && (self.is_read || self.is_end_stream())
        {
            pool.idle.lock().push_back((connection, since));
        }
    }
}
