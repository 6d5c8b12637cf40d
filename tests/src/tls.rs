//! A TLS client that trusts every server, to find out which clients a listener accepts.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::wait;

/// The start of every HTTP/2 connection: the preface and an empty SETTINGS frame.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The type of the frame that an HTTP/2 server sends first.
const SETTINGS: u8 = 4;

/// Opens an HTTP/2 connection over TLS. With an `identity` of `path/name`, the client presents
/// `path/name.pem` and `path/name-key.pem`.
///
/// # Errors
/// The listener rejects the connection, or the files cannot be read.
pub async fn connect_tls(port: u16, identity: Option<&Path>) -> Result<()> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = Arc::new(AnyServer(Arc::clone(&provider)));
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity.map(Path::display) {
        None => config.with_no_client_auth(),
        Some(name) => {
            let chain = CertificateDer::pem_file_iter(format!("{name}.pem"))?;
            let key = PrivateKeyDer::from_pem_file(format!("{name}-key.pem"))?;
            config.with_client_auth_cert(chain.collect::<Result<_, _>>()?, key)?
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let handshake = TlsConnector::from(Arc::new(config)).connect("any".try_into()?, stream);
    // A client learns that its certificate was rejected only after its side of the handshake.
    exchange_settings(timeout(wait::BOUND, handshake).await??).await
}

/// Opens an HTTP/2 connection without TLS.
///
/// # Errors
/// The listener rejects the connection.
pub async fn connect_plaintext(port: u16) -> Result<()> {
    exchange_settings(TcpStream::connect(("127.0.0.1", port)).await?).await
}

async fn exchange_settings(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<()> {
    stream.write_all(PREFACE).await?;
    let mut frame = [0; 9];
    let read = timeout(wait::BOUND, stream.read_exact(&mut frame)).await;
    read.context("no frame arrived")??;
    ensure!(frame[3] == SETTINGS, "not a SETTINGS frame: {frame:?}");
    Ok(())
}

#[derive(Debug)]
struct AnyServer(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
