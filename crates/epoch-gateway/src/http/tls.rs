//! The listener's TLS, from the files that the settings name.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;

use crate::settings::{Settings, pair, read_text};

/// Builds the TLS acceptor, or returns `None` if the gateway serves plaintext.
pub(super) fn acceptor(settings: &Settings) -> Result<Option<TlsAcceptor>> {
    let Some((cert, key)) = pair(
        &settings.tls_cert,
        &settings.tls_key,
        "tls_cert and tls_key",
    )?
    else {
        ensure!(
            settings.tls_client_ca.is_none(),
            "tls_client_ca needs tls_cert and tls_key"
        );
        return Ok(None);
    };
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let clients = match &settings.tls_client_ca {
        Some(path) => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates(path)?);
            WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build()?
        }
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let key = PrivateKeyDer::from_pem_slice(read_text(key)?.as_bytes()).ok();
    let key = key.context("tls_key is not an unencrypted private key in PEM")?;
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients)
        .with_single_cert(certificates(cert)?, key)
        .context("tls_cert cannot be used with tls_key")?;
    Ok(Some(Arc::new(config).into()))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(read_text(path)?.as_bytes()).collect();
    let found = found.ok().filter(|chain| !chain.is_empty());
    found.with_context(|| {
        format!(
            "{} has no certificate in PEM, or a damaged one",
            path.display()
        )
    })
}
