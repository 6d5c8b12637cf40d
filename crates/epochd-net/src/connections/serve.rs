//! HTTP/1 and HTTP/2 on the connections of a listener.
//!
//! tonic's own server wraps each call in layers that this node does not need, and would answer a
//! passed deadline with `CANCELLED`.

use std::pin::pin;
use std::time::Duration;

use axum::http::{Request, Response};
use epochd_consensus::PEER_WINDOW_BYTES;
use futures::{FutureExt as _, Stream, StreamExt as _};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;

use super::coalesce::Coalescing;
use super::executor::CallExecutor;

/// A connection with more open calls than this is crowded, and its caller is asked to open another.
/// The HTTP/2 library keeps a connection's calls in one array, and copies it under a lock when it
/// doubles. With half a million calls, that can pause the node for longer than a leader's lease.
const CROWDED_ABOVE: usize = 100_000;
/// The most concurrent calls on one connection. HTTP/2 silently delays calls beyond this, but only a
/// caller that ignores the GOAWAY of a crowded connection gets that far.
const STREAMS_MAX: u32 = 1 << 18;
const _: () = assert!(2 * CROWDED_ABOVE < STREAMS_MAX as usize);
/// How many bytes a caller may send on one connection before this node reads them. The HTTP/2
/// library counts each small unread message as 256 bytes, and closes the connection once they add
/// up to half of this window. With this value that takes 8,192 messages, which is more than can
/// arrive between two reads.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Both the interval and the time-out of HTTP/2 pings.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// A listener's limits for each connection.
#[derive(Debug, Clone, Copy)]
pub struct Http2Limits {
    /// The most unread bytes of one call; `None` keeps the HTTP/2 library's default of 1 MiB.
    stream_window_bytes: Option<u32>,
    /// Limits two counts: the calls that were cancelled before this node accepted them (at any one
    /// time), and the calls that broke the rules of HTTP/2 (in total). Exceeding either closes the
    /// connection, with all its calls.
    reset_streams_max: usize,
    /// If more calls than this are open, the caller is asked to use a new connection for further
    /// calls (GOAWAY).
    crowded_above: usize,
}

impl Http2Limits {
    /// The limits for clients. A client may cancel many calls at once, and with the HTTP/2
    /// library's default limit of 20 it would lose its connection and its waits. Without any limit,
    /// unauthenticated callers could fill the memory.
    pub const CLIENT: Self = Self {
        stream_window_bytes: None,
        reset_streams_max: 1_024,
        crowded_above: CROWDED_ABOVE,
    };
    /// The limits for peers. Resets are unlimited, because a peer forwards the calls of many
    /// clients, and their cancellations.
    pub const PEER: Self = Self {
        stream_window_bytes: Some(PEER_WINDOW_BYTES),
        reset_streams_max: usize::MAX,
        crowded_above: CROWDED_ABOVE,
    };

    fn server(self, crowded: CancellationToken) -> Builder<CallExecutor> {
        let mut server = Builder::new(CallExecutor::new(self.crowded_above, crowded));
        // Setting a timer turns on the limit of 30 s for a request's headers to arrive.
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
pub async fn serve<I, F>(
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
        let respond = respond.clone();
        let closing = stop.child_token();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            respond(caller.clone(), request.map(Body::new)).map(Ok::<_, !>)
        });
        tasks.spawn(async move {
            let server = limits.server(closing.clone());
            let stream = TokioIo::new(Coalescing::new(connection));
            let mut serving = pin!(server.serve_connection(stream, service));
            let ended = tokio::select! {
                biased;
                ended = &mut serving => ended,
                () = closing.cancelled() => {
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

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::net::TcpListener;
    use tokio::sync::mpsc;
    use tonic::codegen::Service as _;
    use tonic::transport::Channel;

    use super::*;

    #[tokio::test]
    async fn a_crowded_connection_keeps_its_calls_and_further_ones_take_another() {
        const CROWD: usize = 1_100;
        let limits = Http2Limits {
            crowded_above: CROWD,
            ..Http2Limits::PEER
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let connections = futures::stream::unfold(listener, |listener| async move {
            Some((listener.accept().await.unwrap(), listener))
        });
        let (arrived, mut arrivals) = mpsc::unbounded_channel();
        let may_answer = CancellationToken::new();
        let awaited = may_answer.clone();
        let respond = move |caller, _request| {
            arrived.send(caller).unwrap();
            let waiting = awaited.clone().cancelled_owned();
            waiting.map(|()| Response::new(Body::empty()))
        };
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        tokio::spawn(serve(connections, limits, respond, tasks, stop));

        let mut channel = Channel::from_shared(address).unwrap().connect_lazy();
        let mut callers = Vec::new();
        let mut calls = Vec::new();
        for _ in 0..CROWD + 100 {
            poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
            let mut call = Box::pin(channel.call(Request::new(Body::empty())));
            tokio::select! {
                caller = arrivals.recv() => {
                    callers.push(caller.unwrap());
                    calls.push(call);
                }
                // A call that is sent while the server's GOAWAY is still on its way may fail.
                answer = &mut call => assert!(answer.is_err()),
            }
        }
        assert_eq!(callers[0], callers[CROWD]);
        assert_ne!(callers.first(), callers.last());
        may_answer.cancel();
        futures::future::try_join_all(calls).await.unwrap();
    }
}
