//! Connecting to one node: over TCP, over TLS, or in a test's memory.

use std::error::Error as StdError;
use std::net::SocketAddr;
use std::sync::Arc;

use epoch_os::resolver::Resolver;
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::body::Body;
use tonic::codegen::http::header::{HeaderValue, USER_AGENT};
use tonic::codegen::http::{Request, Response, Uri};
use tonic::{ConnectError, Status};

use super::endpoint::Endpoint;
use super::options::Options;
use super::tcp;
use crate::error::Error;

const AGENT: &str = concat!("epoch-client/", env!("CARGO_PKG_VERSION"));

type Cause = Box<dyn StdError + Send + Sync>;

/// Makes connections to one node.
#[derive(Debug)]
pub(super) struct Dialer {
    pub(super) endpoint: Endpoint,
    pub(super) options: Options,
    resolver: Arc<Resolver>,
    origin: Uri,
}

impl Dialer {
    pub(super) fn new(
        endpoint: Endpoint,
        options: &Options,
        resolver: Arc<Resolver>,
    ) -> Result<Self, Error> {
        if options.token.is_some() && !endpoint.is_tls() && !endpoint.is_loopback() {
            return Err(Error::usage(format!(
                "a token is not sent in plaintext to another host: call {} over TLS (https://)",
                endpoint.authority()
            )));
        }
        let origin = endpoint.to_string().parse();
        let unusable = |error| Error::usage(format!("{endpoint} cannot be used: {error}"));
        Ok(Self {
            origin: origin.map_err(unusable)?,
            endpoint,
            options: options.clone(),
            resolver,
        })
    }

    /// Opens a new connection, which is driven by the current runtime.
    pub(super) async fn dial(&self) -> Result<Connection, Status> {
        // Look the name up outside the node's time-out. The lookup has the host's own time-out,
        // which is longer.
        let addresses = match self.options.connector {
            Some(_) => Vec::new(),
            None => self
                .resolver
                .resolve(self.endpoint.authority())
                .await
                .map_err(not_connected)?,
        };
        match timeout(self.options.attempt_timeout, self.connect(addresses)).await {
            Ok(Ok(sender)) => Ok(Connection {
                sender,
                origin: self.origin.clone(),
            }),
            Ok(Err(cause)) => Err(not_connected(cause)),
            Err(_elapsed) => Err(not_connected("the connection timed out")),
        }
    }

    async fn connect(&self, addresses: Vec<SocketAddr>) -> Result<SendRequest<Body>, Cause> {
        if let Some(memory) = &self.options.connector {
            let stream = memory.connect(self.origin.clone()).await?;
            return self.speak_http2(stream).await;
        }
        let stream = tcp::connect(addresses).await?;
        let Some(tls) = self.options.tls.as_ref().filter(|_| self.endpoint.is_tls()) else {
            return self.speak_http2(stream).await;
        };
        // The node's certificate must name this host.
        let name = ServerName::try_from(self.endpoint.host().to_owned())?;
        let handshake = TlsConnector::from(tls.http2_config()).connect(name, stream);
        self.speak_http2(handshake.await?).await
    }

    async fn speak_http2(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<SendRequest<Body>, Cause> {
        let handshake = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            // hyper counts answers to abandoned calls as errors of the node. With the default
            // limit, 1,024 of them would close the connection under all other calls.
            .max_local_error_reset_streams(None)
            .keep_alive_interval(self.options.ping_interval)
            .keep_alive_timeout(self.options.ping_timeout)
            .handshake(TokioIo::new(Box::new(stream)));
        let (sender, driver) = Box::pin(handshake).await?;
        // The driver's result can be ignored, because its error reaches the calls too.
        tokio::spawn(driver);
        Ok(sender)
    }
}

/// Builds the status for a call that was not sent, because there was no connection.
pub(super) fn not_connected(cause: impl Into<Cause>) -> Status {
    let cause = ConnectError(cause.into());
    let mut status = Status::unavailable(cause.to_string());
    status.set_source(Arc::new(cause));
    status
}

/// One HTTP/2 connection. It closes when its last clone and its last call are gone.
#[derive(Debug, Clone)]
pub(super) struct Connection {
    sender: SendRequest<Body>,
    origin: Uri,
}

impl Connection {
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends a request. If no part of it was sent, the error contains the request.
    #[expect(clippy::result_large_err, reason = "hyper's error returns the request")]
    pub(super) fn send(
        &mut self,
        mut request: Request<Body>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<Body>>>> + use<> {
        let mut uri = self.origin.clone().into_parts();
        if let Some(path) = request.uri().path_and_query() {
            uri.path_and_query = Some(path.clone());
        }
        // The URI has a scheme, an authority and a path, so it is valid.
        *request.uri_mut() = Uri::from_parts(uri).unwrap_or_default();
        let agent = const { HeaderValue::from_static(AGENT) };
        request.headers_mut().insert(USER_AGENT, agent);
        self.sender.try_send_request(request)
    }
}
