//! TLS on the client and admin listeners. The server presents a certificate, and a client may
//! present one.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use epoch_proto::raft::TlsValidity;
use epochd_enrolment::TlsKey;
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use tokio_util::sync::CancellationToken;

use super::files::CLIENT_FILES;
use super::listener::ListenerTls;
use super::name::uris;
use super::reload::{Config, Reload, Reloading};
use super::verify::CallerVerifier;
use super::{
    ALPN_H2, ALPN_HTTP1, FOLDER, KeyedChain, TlsError, TlsFiles, distrust, renewal, server_config,
    validity,
};
use crate::connections::ConnectionHandle;

/// The caller of a client connection.
#[derive(Debug, Clone)]
pub struct ClientIdentity {
    /// The URIs of the client's verified certificate, if it presented one.
    pub uris: Arc<[String]>,
    /// The client's connection. A certificate alone does not make it proven; only an admitted call
    /// does.
    pub connection: Arc<ConnectionHandle>,
}

/// How clients connect: over TLS, or in plaintext.
#[derive(Debug, Clone)]
pub struct ClientTls(Option<Arc<Reloading<ClientConfigs>>>);

#[derive(Debug)]
struct ClientConfigs {
    server: Arc<ServerConfig>,
    callers: Arc<dyn ClientCertVerifier>,
    ca_validity: Option<TlsValidity>,
}

impl Config for ClientConfigs {
    fn ca_validity(&self) -> Option<TlsValidity> {
        self.ca_validity.clone()
    }
}

impl ClientTls {
    /// Uses the given files, or else those in the data folder, or else plaintext.
    pub fn open(given: Option<&TlsFiles>, data_dir: &Path) -> Result<Self, TlsError> {
        let [cert, key, ca] = CLIENT_FILES.map(|file| data_dir.join(FOLDER).join(file));
        let ca = ca.exists().then_some(ca);
        let in_folder = cert.exists().then_some(TlsFiles { cert, key, ca });
        let files = given.cloned().or(in_folder);
        let tls = files.map(|files| Reloading::open("client", files, config));
        Ok(Self(tls.transpose()?))
    }

    /// Whether there is no certificate to serve with.
    pub fn is_plaintext(&self) -> bool {
        self.0.is_none()
    }

    /// Stores a server certificate, which is for the current key or for `next`, and serves it.
    pub fn renew(&self, chain: &str, next: &TlsKey) -> anyhow::Result<()> {
        let tls = self.0.as_ref().context("it serves in plaintext")?;
        tls.change(|files| renewal::renew(files, chain, next))
    }

    /// Returns the certificates for [`reload_on_change`](super::reload_on_change) to watch.
    pub fn reloadable(&self) -> Option<Arc<dyn Reload>> {
        Some(self.0.clone()?)
    }
}

impl ListenerTls for ClientTls {
    type Identity = ClientIdentity;

    fn server_config(&self) -> Option<Arc<ServerConfig>> {
        self.0.as_ref().map(|tls| Arc::clone(&tls.current().server))
    }

    fn identify(
        certificate: Option<&CertificateDer<'_>>,
        connection: &Arc<ConnectionHandle>,
    ) -> Option<ClientIdentity> {
        let uris = certificate.map(uris).transpose().ok()?;
        Some(ClientIdentity {
            uris: uris.unwrap_or_default().into(),
            connection: Arc::clone(connection),
        })
    }

    fn close_on_distrust(&self, chain: &[CertificateDer<'static>], closing: &CancellationToken) {
        let Some(tls) = &self.0 else { return };
        distrust::watch(
            tls,
            chain,
            closing,
            UnixTime::now,
            |tls, own, others, time| tls.callers.verify_client_cert(own, others, time).map(drop),
        );
    }
}

fn config(files: &TlsFiles, pair: KeyedChain) -> Result<ClientConfigs, TlsError> {
    let callers = match &files.ca {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(ca) => Arc::new(CallerVerifier::new(ca, super::files::roots(ca)?, None)?),
    };
    let ca_validity = validity::root_of(&pair.0).and_then(|ca| validity::of("server_ca", ca));
    let server = server_config(files, pair, Arc::clone(&callers), &[ALPN_H2, ALPN_HTTP1])?;
    Ok(ClientConfigs {
        server: Arc::new(server),
        callers,
        ca_validity,
    })
}
