//! TLS: who is at the other end of a connection.
//!
//! - `peer.rs`: between nodes, TLS is always mutual. Each presents a certificate of the peer CA
//!   whose URI names its cluster and node (`name.rs`), and checks the other's (`verify.rs`).
//!   `trust.rs` checks a new node's CA against the cluster's.
//! - `client.rs`: on the client and admin listeners, a client certificate is optional.
//! - `listener.rs` accepts connections, and `connector.rs` dials peers. `distrust.rs` notices when
//!   an open connection's certificate is no longer trusted, and `closable.rs` ends the connection.
//! - `files.rs` reads and writes the certificates, `renewal.rs` replaces them, and `reload.rs` picks up
//!   new ones without a restart. `validity.rs` says when they expire.
//! - `provision.rs` writes the keys and certificates of new folders. `own_keys.rs` is for a node that
//!   makes its keys itself, and is given only certificates.

mod client;
mod closable;
mod connector;
mod distrust;
mod files;
mod listener;
mod name;
pub mod own_keys;
mod peer;
mod provision;
mod reload;
mod renewal;
mod trust;
mod validity;
mod verify;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::{ServerConfig, version};

pub use client::{ClientIdentity, ClientTls};
pub use connector::look_up_peers;
pub use files::{TlsError, TlsFiles, write_private};
pub use listener::{ListenerTls, incoming};
pub use name::PeerName;
pub use peer::PeerTls;
pub use provision::{DevCertificates, PeerCa, PeerCertificates};
pub use reload::reload_on_change;
pub use renewal::finish_renewals;
pub use trust::{CaMismatch, PeerTrust};

/// The folder of a node's certificates, in its data folder.
pub const FOLDER: &str = "tls";

/// A certificate with its chain, and its key.
type KeyedChain = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// The ALPN id of HTTP/2, which gRPC uses.
const ALPN_H2: &[u8] = b"h2";
/// The ALPN id of HTTP/1.1, for JSON clients without HTTP/2.
const ALPN_HTTP1: &[u8] = b"http/1.1";

/// The cryptography provider. It is passed explicitly wherever TLS is set up, so that nothing
/// depends on a process-wide default.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Returns a TLS 1.3 server that presents the certificate in `files`.
fn server_config(
    files: &TlsFiles,
    (chain, key): KeyedChain,
    verifier: Arc<dyn ClientCertVerifier>,
    protocols: &[&[u8]],
) -> Result<ServerConfig, TlsError> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&version::TLS13])
        .map_err(TlsError::Protocol)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .map_err(|source| files.mismatch(source))?;
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    Ok(config)
}
