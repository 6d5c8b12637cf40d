//! Accepting connections, completing their handshakes, and closing those that are evicted.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::error_chain;
use futures::stream::{Stream, StreamExt as _};
use metrics::Counter;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::TcpIncoming;

use super::closable::Closable;
use super::verify::refusal;
use crate::connections::{ConnectionGuard, ConnectionHandle, Connections, Evicted};

/// The most connections that have completed the handshake and wait to be served.
const READY_MAX: usize = 64;
/// The pause after an accept error that affects the whole listener, such as running out of files.
const ACCEPT_RETRY_AFTER: Duration = Duration::from_millis(100);
/// Every failure is counted, but each cause is logged only once in this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The most causes that are logged in one interval.
const REPORTS_MAX: usize = 8;
/// Idle time after which TCP probes whether the other end is alive.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// How a listener secures its connections and identifies their callers.
pub trait ListenerTls: Clone + Send + Sync + 'static {
    /// The caller of a connection.
    type Identity: Clone + Send + Sync + Unpin + 'static;

    /// The configuration for new connections; `None` for plaintext.
    fn server_config(&self) -> Option<Arc<ServerConfig>>;

    /// Identifies the caller by its verified certificate, if it presented one. Returning `None`
    /// refuses the connection. If the certificate alone admits the caller, this also proves the
    /// connection.
    fn identify(
        certificate: Option<&CertificateDer<'_>>,
        connection: &Arc<ConnectionHandle>,
    ) -> Option<Self::Identity>;

    /// Cancels `closing` once the listener would no longer accept a caller with this chain.
    fn close_on_distrust(&self, chain: &[CertificateDer<'static>], closing: &CancellationToken);
}

/// Returns a stream of connections that are ready to be served. Dropping it stops the listener.
pub fn incoming<T: ListenerTls>(
    listener: TcpListener,
    tls: T,
    connections: Arc<Connections>,
    failed: Counter,
) -> impl Stream<Item = (AcceptedConnection, T::Identity)> + Send + 'static {
    let (ready, incoming) = mpsc::channel(READY_MAX);
    let acceptor = Acceptor {
        tls,
        connections,
        failed,
        reported: Arc::default(),
        ready,
    };
    tokio::spawn(acceptor.run(listener));
    ReceiverStream::new(incoming)
}

#[derive(Clone)]
struct Acceptor<T: ListenerTls> {
    tls: T,
    connections: Arc<Connections>,
    failed: Counter,
    reported: Arc<Mutex<RecentCauses>>,
    ready: mpsc::Sender<(AcceptedConnection, T::Identity)>,
}

impl<T: ListenerTls> Acceptor<T> {
    async fn run(self, listener: TcpListener) {
        let ready = self.ready.clone();
        let connections = Arc::clone(&self.connections);
        tokio::select! {
            () = self.accept(listener) => {}
            () = connections.sweep() => {}
            // The server has stopped. Pending handshakes end with their `JoinSet`.
            () = ready.closed() => {}
        }
    }

    async fn accept(self, listener: TcpListener) {
        let mut incoming = TcpIncoming::from(listener)
            .with_nodelay(Some(true))
            .with_keepalive(Some(TCP_KEEPALIVE));
        let mut handshakes = JoinSet::new();
        while let Some(socket) = self.connections.reserve_socket().await {
            let stream = match incoming.next().await {
                Some(Ok(stream)) => stream,
                Some(Err(error)) if is_connection_error(&error) => continue,
                Some(Err(error)) => {
                    self.report(None, &format!("accepting: {error}"));
                    tokio::time::sleep(ACCEPT_RETRY_AFTER).await;
                    continue;
                }
                None => return,
            };
            while handshakes.try_join_next().is_some() {}
            let acceptor = self.clone();
            let from = stream.peer_addr().ok();
            // A socket that accepts both IPv4 and IPv6 reports an IPv4 caller as ::ffff:a.b.c.d.
            let from = from.map(|from| SocketAddr::new(from.ip().to_canonical(), from.port()));
            let (guard, evicted) = self.connections.open(socket);
            if evicted == Some(Evicted::OverQuota) {
                let why = "no room: too many connections of known callers are open; raise the limit \
                           on open files";
                self.report(None, why);
            }
            handshakes.spawn(async move {
                if acceptor.is_port_check(&stream, &guard).await {
                    return;
                }
                match acceptor.handshake(stream, guard).await {
                    // The send fails only if the server has stopped.
                    Ok(connection) => drop(acceptor.ready.send(connection).await),
                    Err(why) => {
                        acceptor.failed.increment(1);
                        acceptor.report(from, &why.to_string());
                    }
                }
            });
        }
    }

    /// Whether the caller closed the connection without sending a byte, as a load balancer's port
    /// check does. That does not count as a failed handshake.
    async fn is_port_check(&self, stream: &TcpStream, guard: &ConnectionGuard) -> bool {
        if self.tls.server_config().is_none() {
            return false;
        }
        let closing = &guard.handle.closing;
        let first = closing.run_until_cancelled(stream.peek(&mut [0])).await;
        matches!(first, Some(Ok(0) | Err(_)))
    }

    async fn handshake(
        &self,
        stream: TcpStream,
        guard: ConnectionGuard,
    ) -> Result<(AcceptedConnection, T::Identity), HandshakeError> {
        let stream = match self.tls.server_config() {
            None => Either::Left(stream),
            Some(config) => {
                let handshake = TlsAcceptor::from(config).accept(stream);
                let done = guard.handle.closing.run_until_cancelled(handshake).await;
                let done = done.ok_or(HandshakeError::Evicted)?;
                Either::Right(Box::new(done.map_err(HandshakeError::Tls)?))
            }
        };
        let chain = match &stream {
            Either::Left(_plaintext) => None,
            Either::Right(tls) => tls.get_ref().1.peer_certificates(),
        };
        let identity = T::identify(chain.and_then(<[_]>::first), &guard.handle);
        let identity = identity.ok_or(HandshakeError::UnknownCaller)?;
        let closing = guard.handle.closing.clone();
        if let Some(chain) = chain {
            self.tls.close_on_distrust(chain, &closing);
        }
        let connection = Closable::new(stream, closing, Some(guard));
        Ok((connection, identity))
    }

    /// Logs why a connection was refused. The logging is rate-limited, so that unknown callers
    /// cannot fill the log.
    fn report(&self, from: Option<SocketAddr>, why: &str) {
        let mut reported = self.reported.lock();
        if reported.is_due(why, Instant::now()) {
            tracing::warn!(
                listener = self.connections.metrics.listener,
                from = from.map(tracing::field::display),
                why,
                "a connection was refused"
            );
        }
    }
}

/// Why an accepted connection is not served.
#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error("the handshake took too long, or its slot was needed")]
    Evicted,
    #[error("{}", refusal(.0).unwrap_or_else(|| error_chain(.0)))]
    Tls(io::Error),
    #[error("the certificate names no caller that this listener serves")]
    UnknownCaller,
}

/// The causes that were logged recently, and when.
#[derive(Default)]
struct RecentCauses(Vec<(String, Instant)>);

impl RecentCauses {
    /// Whether to log a cause now. A frequent cause must not hide a rare one.
    fn is_due(&mut self, why: &str, now: Instant) -> bool {
        self.0
            .retain(|(_, last)| now.duration_since(*last) < REPORT_INTERVAL);
        let is_due = self.0.len() < REPORTS_MAX && self.0.iter().all(|(known, _)| known != why);
        if is_due {
            self.0.push((why.to_owned(), now));
        }
        is_due
    }
}

fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted
    )
}

/// A connection that is ready to be served.
pub(super) type AcceptedConnection = Closable<Either<TcpStream, Box<TlsStream<TcpStream>>>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_cause_hides_no_other_and_fills_no_log() {
        let mut reported = RecentCauses::default();
        let start = Instant::now();
        let logged = |reported: &mut RecentCauses, why: &str, ms| {
            reported.is_due(why, start + Duration::from_millis(ms))
        };
        assert!(logged(&mut reported, "hung up", 0));
        assert!(!logged(&mut reported, "hung up", 999));
        assert!(logged(&mut reported, "a node's certificate", 999));
        assert!(logged(&mut reported, "hung up", 1000));
        let others = (0..100).filter(|n| logged(&mut reported, &n.to_string(), 1001));
        assert_eq!(others.count(), REPORTS_MAX - 2);
    }
}
