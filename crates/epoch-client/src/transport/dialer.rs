//! Connecting to one node: over TCP, over TLS, or in a test's memory.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::service::interceptor::InterceptedService;
use tonic::transport;

use super::endpoint::Endpoint;
use super::options::Options;
use super::token::BearerInterceptor;
use crate::error::Error;

/// A connection to a node. Every call on it carries the client's token.
pub(crate) type Channel = InterceptedService<transport::Channel, BearerInterceptor>;

/// Makes connections to one node, each with the client's credentials.
#[derive(Debug)]
pub(super) struct Dialer {
    to: transport::Endpoint,
    medium: DialMedium,
    bearer: BearerInterceptor,
}

#[derive(Debug)]
enum DialMedium {
    Tcp,
    Tls(ConnectFn<TlsStream<TcpStream>>),
    Memory(Connector),
}

impl Dialer {
    pub(super) fn new(endpoint: &Endpoint, options: &Options) -> Result<Self, Error> {
        if options.token.is_some() && !endpoint.is_tls() && !endpoint.is_loopback() {
            return Err(Error::usage(format!(
                "a token is not sent in plaintext to another host: call {} over TLS (https://)",
                endpoint.authority()
            )));
        }
        let unusable =
            |error: &dyn fmt::Display| Error::usage(format!("{endpoint} cannot be used: {error}"));
        let origin = endpoint.to_string().parse();
        // Always `http://`: our connector adds TLS. tonic's own TLS would need more of its
        // features.
        let to = transport::Endpoint::from_shared(format!("http://{}", endpoint.authority()))
            .map_err(|error| unusable(&error))?
            .origin(origin.map_err(|error| unusable(&error))?)
            .connect_timeout(options.attempt_timeout)
            // Answers to abandoned calls count as the node's errors. By default, 1,024 of them
            // would close the connection under all other calls.
            .http2_max_local_error_reset_streams(None)
            .http2_keep_alive_interval(options.ping_interval)
            .keep_alive_timeout(options.ping_timeout);
        let medium = match (&options.connector, &options.tls) {
            (Some(connector), _) => DialMedium::Memory(connector.clone()),
            (None, Some(tls)) if endpoint.is_tls() => {
                // The connections of one dialer resume each other's TLS sessions.
                let tls = TlsConnector::from(tls.http2_config());
                DialMedium::Tls(ConnectFn::new(move |uri| connect_tls(tls.clone(), uri)))
            }
            (None, _) => DialMedium::Tcp,
        };
        let bearer = BearerInterceptor(options.token.clone());
        Ok(Self { to, medium, bearer })
    }

    /// A new channel. It connects on first use, and reconnects when it breaks.
    pub(super) fn connect(&self) -> Channel {
        let channel = match &self.medium {
            DialMedium::Tcp => self.to.connect_lazy(),
            DialMedium::Tls(connect) => self.to.connect_with_connector_lazy(connect.clone()),
            DialMedium::Memory(memory) => self.to.connect_with_connector_lazy(memory.0.clone()),
        };
        InterceptedService::new(channel, self.bearer.clone())
    }
}

/// The peer's certificate must name the host of `uri`.
async fn connect_tls(tls: TlsConnector, uri: Uri) -> io::Result<TlsStream<TcpStream>> {
    let (Some(authority), Some(host)) = (uri.authority(), uri.host()) else {
        return Err(io::Error::other("the address has no host"));
    };
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(bare.to_owned()).map_err(io::Error::other)?;
    let stream = TcpStream::connect(authority.as_str()).await?;
    stream.set_nodelay(true)?;
    tls.connect(name, stream).await
}

/// Makes connections in memory, for tests.
#[derive(Debug, Clone)]
pub struct Connector(ConnectFn<DuplexStream>);

impl Connector {
    /// `connect` returns this side's end of a connection to the node at that address.
    pub fn new<F>(connect: impl Fn(Uri) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<DuplexStream>> + Send + 'static,
    {
        Self(ConnectFn::new(connect))
    }
}

type Connecting<Io> = Pin<Box<dyn Future<Output = io::Result<TokioIo<Io>>> + Send>>;

/// A connect function as the service that tonic needs.
struct ConnectFn<Io>(Arc<dyn Fn(Uri) -> Connecting<Io> + Send + Sync>);

impl<Io> ConnectFn<Io> {
    fn new<F>(connect: impl Fn(Uri) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Io>> + Send + 'static,
    {
        Self(Arc::new(move |uri| {
            let connecting = connect(uri);
            Box::pin(async move { connecting.await.map(TokioIo::new) })
        }))
    }
}

impl<Io> Clone for ConnectFn<Io> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<Io> fmt::Debug for ConnectFn<Io> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConnectFn")
    }
}

impl<Io> Service<Uri> for ConnectFn<Io> {
    type Response = TokioIo<Io>;
    type Error = io::Error;
    type Future = Connecting<Io>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        (self.0)(uri)
    }
}
