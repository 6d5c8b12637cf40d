//! Dialling a peer.

use std::io;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};

use epoch_core::NodeId;
use epoch_os::resolver::Resolver;
use epochd_consensus::timing::{CONNECT_WITHIN, HANDSHAKE_WITHIN};
use epochd_consensus::{ConnectTries, Dialer, Member};
use futures::stream::{FuturesUnordered, StreamExt as _};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};

use super::closable::Closable;
use super::peer::PeerTls;
use super::verify::{dial_name, refusal};
use crate::connections::Coalescing;

type PeerStream = TokioIo<Coalescing<Closable<TlsStream<TcpStream>>>>;

/// The name resolver. All channels share it and its cache, so that the new connections of an
/// election do not wait for a slow name server.
static RESOLVER: LazyLock<Resolver> = LazyLock::new(Resolver::default);

impl Dialer for PeerTls {
    fn dial(&self, node: NodeId, endpoint: Endpoint, tries: ConnectTries) -> Channel {
        let tls = self.clone();
        endpoint.connect_with_connector_lazy(PeerConnector { tls, node, tries })
    }

    fn refusal(&self, status: &Status) -> Option<String> {
        refusal(status)
    }
}

/// Connects to one peer, and refuses any other server at its address.
#[derive(Debug, Clone)]
struct PeerConnector {
    tls: PeerTls,
    node: NodeId,
    tries: ConnectTries,
}

impl PeerConnector {
    async fn connect(self, uri: Uri) -> io::Result<PeerStream> {
        let no_address = || io::Error::other("the peer's address has no host and port");
        let address = uri.authority().ok_or_else(no_address)?.as_str();
        let stream = connect_tcp(address).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(dial_name(self.node)).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.tls.client_config());
        let stream = timeout(HANDSHAKE_WITHIN, connector.connect(name.clone(), stream)).await??;
        let closing = CancellationToken::new();
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        self.tls.hang_up_on_distrust(name, chain, &closing);
        let stream = Closable::new(stream, closing, None);
        Ok(TokioIo::new(Coalescing::new(stream)))
    }
}

/// Waits until one peer's name is resolved, or all lookups have failed. Call this when the node
/// starts. If a name server does not answer, the first lookup takes longer than the time-out of a
/// call to a peer.
pub async fn look_up_peers(peers: impl Iterator<Item = Member>) {
    let lookups = peers.map(|peer| RESOLVER.resolve(&peer.addresses.peer));
    let mut lookups: FuturesUnordered<_> = lookups.collect();
    while let Some(Err(_unresolved)) = lookups.next().await {}
}

/// Tries each of a host's addresses in turn.
async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let mut failure = io::Error::other("the peer's host has no address");
    for address in RESOLVER.resolve(address).await? {
        match timeout(CONNECT_WITHIN, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failure = error,
            Err(elapsed) => failure = elapsed.into(),
        }
    }
    Err(failure)
}

impl Service<Uri> for PeerConnector {
    type Response = PeerStream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let this = self.clone();
        let connect = move || this.clone().connect(uri.clone());
        Box::pin(self.tries.clone().run(connect))
    }
}
