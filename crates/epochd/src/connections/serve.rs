//! HTTP/1 and HTTP/2 on the connections of a listener.
//!
//! tonic's own server wraps each call in layers that this node does not need, and would answer a
//! passed deadline with `CANCELLED`.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use axum::http::{Request, Response};
use epoch_consensus::PEER_WINDOW_BYTES;
use epoch_machine::WAITS_MAX;
use futures::{FutureExt as _, Stream, StreamExt as _};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;

use super::Coalescing;
use super::executor::CallExecutor;
use crate::node::WATCHES_MAX;

/// The most concurrent calls on one connection. HTTP/2 silently delays calls beyond this, so it
/// exceeds all long-lived calls together: a cluster's waits, a node's watches and as many loss
/// streams. Those have their own limits, with refusals that name them.
const STREAMS_MAX: u32 = 1 << 20;
const _: () = assert!(WAITS_MAX + 2 * WATCHES_MAX < STREAMS_MAX as usize);
/// How much a caller may send on one connection before this node reads it. The HTTP/2 library
/// closes a connection whose unread small messages take half of this, at 256 bytes each. That is
/// 8,192 messages here, more than arrive between two reads.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Both the interval and the time-out of HTTP/2 pings.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// A listener's limits for each connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Http2Limits {
    /// Unread bytes of one call; `None` for the HTTP/2 library's 1 MiB.
    stream_window_bytes: Option<u32>,
    /// The limit both on calls that were cancelled before this node accepted them (at one time),
    /// and on calls that broke the rules of HTTP/2 (in total). One more closes the connection, with
    /// all its calls.
    reset_streams_max: usize,
}

impl Http2Limits {
    /// A client may cancel many calls at once, and with the HTTP/2 library's limit of 20 it would
    /// lose its waits. Without any limit, strangers could fill the memory.
    pub(crate) const CLIENT: Self = Self {
        stream_window_bytes: None,
        reset_streams_max: 1_024,
    };
    /// A peer forwards the calls of many clients, and their cancellations.
    pub(crate) const PEER: Self = Self {
        stream_window_bytes: Some(PEER_WINDOW_BYTES),
        reset_streams_max: usize::MAX,
    };

    fn server(self) -> Builder<CallExecutor> {
        let mut server = Builder::new(CallExecutor::default());
        // With a timer, a request's headers must arrive within 30 s.
        server.http1().timer(TokioTimer::new());
        server
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .initial_stream_window_size(self.stream_window_bytes)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_pending_accept_reset_streams(self.reset_streams_max)
            .max_local_error_reset_streams(self.reset_streams_max)
            .keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE);
        server
    }
}

/// Serves each connection in a task of its own, until `stop`. Calls that are running then may
/// finish. `respond` gets each request with its connection's caller.
pub(crate) async fn serve<I, F>(
    connections: impl Stream<Item = (impl AsyncRead + AsyncWrite + Send + Unpin + 'static, I)>,
    limits: Http2Limits,
    respond: impl Fn(I, Request<Body>) -> F + Clone + Send + 'static,
    tasks: TaskTracker,
    stop: CancellationToken,
) where
    I: Clone + Send + 'static,
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let mut connections = pin!(connections.take_until(stop.cancelled()));
    while let Some((connection, caller)) = connections.next().await {
        let (respond, stop) = (respond.clone(), stop.clone());
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            respond(caller.clone(), request.map(Body::new)).map(Ok::<_, Infallible>)
        });
        tasks.spawn(async move {
            let (server, stream) = (limits.server(), TokioIo::new(Coalescing::new(connection)));
            let mut serving = pin!(server.serve_connection(stream, service));
            let ended = tokio::select! {
                biased;
                ended = &mut serving => ended,
                () = stop.cancelled() => {
                    serving.as_mut().graceful_shutdown();
                    serving.await
                }
            };
            if let Err(error) = ended {
                tracing::debug!(%error, "a connection has failed");
            }
        });
    }
}
