//! A client's TLS settings, and advice for failed handshakes.

mod files;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use epoch_core::decode_text_lossy;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore};

use self::files::PemSet;
use crate::error::Error;
use crate::sync::lock;

/// A client's TLS settings: the CAs that it trusts, and its own certificate. Cheap to clone.
#[derive(Clone)]
pub struct Tls {
    files: Arc<PemSet<PathBuf>>,
    current: Arc<Mutex<LoadedTls>>,
}

/// The last usable PEM texts, and the TLS configuration that was built from them.
#[derive(Clone)]
struct LoadedTls {
    texts: PemSet<Vec<u8>>,
    config: ClientConfig,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl Tls {
    /// Builds the settings from PEM texts. `ca` has the CAs that sign the nodes' certificates;
    /// `None` means the system's CAs. `certificate` is the client's certificate chain and its
    /// private key.
    ///
    /// These settings never change. For certificates that are renewed, use [`Tls::from_files`].
    ///
    /// # Errors
    /// An input is not valid PEM of its kind, or the key does not match the certificate.
    pub fn new(ca: Option<&[u8]>, certificate: Option<(&[u8], &[u8])>) -> Result<Self, Error> {
        let texts = PemSet {
            ca: ca.map(<[u8]>::to_vec),
            certificate: certificate.map(|(chain, key)| (chain.to_vec(), key.to_vec())),
        };
        Self::of(PemSet::default(), texts)
    }

    /// Like [`Tls::new`], from files. Each new connection reads them again, so they can be renewed
    /// while the client runs. While the files are unusable, the last usable contents stay in use.
    /// That happens if a file is half written, or if the key is new and the certificate is still
    /// old.
    ///
    /// # Errors
    /// Fails if a file cannot be read now, or for the same reasons as [`Tls::new`].
    pub fn from_files(
        ca: Option<&Path>,
        certificate: Option<(&Path, &Path)>,
    ) -> Result<Self, Error> {
        let files = PemSet::at(ca, certificate);
        let texts = files.read()?;
        Self::of(files, texts)
    }

    /// Makes these settings read the files again, as [`Tls::from_files`] does. This is for a caller
    /// that has already read the files itself.
    #[doc(hidden)]
    #[must_use]
    pub fn renewed_from(self, ca: Option<&Path>, certificate: Option<(&Path, &Path)>) -> Self {
        Self {
            files: Arc::new(PemSet::at(ca, certificate)),
            current: Arc::new(Mutex::new(lock(&self.current).clone())),
        }
    }

    fn of(files: PemSet<PathBuf>, texts: PemSet<Vec<u8>>) -> Result<Self, Error> {
        let config = config(&texts)?;
        Ok(Self {
            files: Arc::new(files),
            current: Arc::new(Mutex::new(LoadedTls { texts, config })),
        })
    }

    pub(crate) fn has_client_certificate(&self) -> bool {
        lock(&self.current).texts.certificate.is_some()
    }

    pub(crate) fn http2_config(&self) -> Arc<ClientConfig> {
        let mut config = self.http_config();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config)
    }

    /// The settings for a new connection, for HTTP clients that set ALPN themselves.
    #[doc(hidden)]
    #[must_use]
    pub fn http_config(&self) -> ClientConfig {
        let mut current = lock(&self.current);
        let texts = self.files.read_again(current.texts.clone());
        if texts != current.texts {
            // Build a new configuration, so that no earlier TLS session is resumed. A resumed
            // session would keep using the old certificate.
            match config(&texts) {
                Ok(config) => *current = LoadedTls { texts, config },
                Err(error) => {
                    tracing::warn!(%error, "new TLS files cannot be used: the old ones stay in use");
                }
            }
        }
        current.config.clone()
    }
}

fn config(texts: &PemSet<Vec<u8>>) -> Result<ClientConfig, Error> {
    let roots = match &texts.ca {
        Some(pem) => roots(certificates(pem, "the CA")?)?,
        None => crate::platform::system_roots(),
    };
    let provider = Arc::new(aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::usage(format!("TLS cannot be set up: {error}")))?
        .with_root_certificates(roots);
    let Some((chain, key)) = &texts.certificate else {
        return Ok(config.with_no_client_auth());
    };
    let chain = certificates(chain, "the client's certificate")?;
    let key = decode_text_lossy(key);
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_not_a_key| {
        Error::usage(
            "the client's key is not an unencrypted private key in PEM (BEGIN PRIVATE KEY)",
        )
    })?;
    config.with_client_auth_cert(chain, key).map_err(|error| {
        Error::usage(format!(
            "the client's certificate cannot be used with its key: {error}"
        ))
    })
}

fn certificates(pem: &[u8], whose: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let pem = decode_text_lossy(pem);
    match CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) | Err(_) => Err(Error::usage(format!(
            "{whose} has no certificate in PEM (BEGIN CERTIFICATE), or a damaged one"
        ))),
    }
}

fn roots(certificates: Vec<CertificateDer<'static>>) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots
            .add(certificate)
            .map_err(|error| Error::usage(format!("the CA cannot be used: {error}")))?;
    }
    Ok(roots)
}

type Cause = dyn std::error::Error + 'static;

/// Advice for a failure that TLS caused.
pub(crate) fn next_step(failure: &Cause) -> Option<&'static str> {
    causes(failure).find_map(|error| match error.downcast_ref() {
        Some(error) => Some(next_step_after(error)),
        None => is_not_http2(error).then_some(
            "check the address: what answers there does not speak plaintext HTTP/2. If it is an epochd \
             node that serves TLS, write https://, or give its CA",
        ),
    })
}

/// Whether the other end speaks another protocol, so that no request can have reached a node.
pub(crate) fn is_other_protocol(failure: &Cause) -> bool {
    causes(failure).any(|error| {
        matches!(error.downcast_ref(), Some(rustls::Error::InvalidMessage(_)))
            || is_not_http2(error)
    })
}

/// Recognises the error that h2 reports when it expects a frame but receives a TLS alert or an
/// HTTP/1 response.
fn is_not_http2(error: &Cause) -> bool {
    error.to_string().contains("frame with invalid size")
}

fn causes(failure: &Cause) -> impl Iterator<Item = &Cause> {
    std::iter::successors(Some(failure), |error| source_of(*error))
}

/// The cause of `error`. For an `io::Error` this uses `get_ref`, because its `source` skips the
/// error that it wraps.
fn source_of(error: &Cause) -> Option<&Cause> {
    match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as _),
        None => error.source(),
    }
}

fn next_step_after(error: &rustls::Error) -> &'static str {
    use rustls::Error as Tls;
    match error {
        // `BadSignature` means that another CA of the same name has signed the certificate.
        Tls::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => {
            "give the CA that signs the nodes' certificates; the one given, or those that the \
             system trusts, did not sign this one. If the CA is right, the node may still be \
             waiting for `epochctl cluster form`"
        }
        Tls::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => "use a name or address that the node's certificate lists, or add this name to it",
        Tls::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => "renew the node's certificate, or correct this host's clock",
        Tls::InvalidCertificate(_) => "replace the node's certificate",
        Tls::InvalidMessage(_) => {
            "check the address: what answers there does not speak TLS (http:// is for plaintext)"
        }
        Tls::AlertReceived(
            AlertDescription::CertificateRequired
            | AlertDescription::BadCertificate
            | AlertDescription::UnknownCA
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateExpired
            | AlertDescription::AccessDenied,
        ) => {
            "give a client certificate that the node accepts: signed by its client CA, not expired, \
             and not a node's own"
        }
        _ => "check certificates and addresses: the connection could not be secured",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_that_is_not_pem_is_refused_by_name() {
        let refused = Tls::new(Some(b"x"), None).unwrap_err();
        assert!(refused.to_string().contains("the CA"), "{refused}");
        let refused = Tls::new(None, Some((b"x", b"y"))).unwrap_err();
        assert!(refused.to_string().contains("client's"), "{refused}");
    }

    #[test]
    fn a_tls_failure_is_found_below_io_errors() {
        let unknown = rustls::Error::from(CertificateError::UnknownIssuer);
        let failure = io::Error::other(io::Error::other(unknown));
        assert!(next_step(&failure).unwrap().contains("CA"));
        let alert = io::Error::other("connection error detected: frame with invalid size");
        assert!(next_step(&alert).unwrap().contains("https://"));
        assert_eq!(next_step(&io::Error::other("else")), None);
    }
}
