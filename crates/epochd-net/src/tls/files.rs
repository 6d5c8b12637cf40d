//! This file reads and writes the PEM files of certificates and keys, and reports why they are
//! unusable.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use epoch_core::decode_text_lossy;
use epochd_enrolment::TlsKey;
use epochd_store::{FileSystem as _, RealFs, read_bounded, write_durably};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::FOLDER;

/// A node's certificate and key, and the CAs of all nodes, in [`FOLDER`].
pub(super) const PEER_FILES: [&str; 3] = ["peer.pem", "peer-key.pem", "peer-ca.pem"];
/// The certificate, key and client CA in [`FOLDER`], which are used if the settings name none.
pub(super) const CLIENT_FILES: [&str; 3] = ["server.pem", "server-key.pem", "client-ca.pem"];
/// The size limit of a PEM file. It is larger than any chain or set of CAs.
const FILE_BYTES_MAX: usize = 1 << 20;

/// Why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum TlsError {
    #[error(
        "{0} is missing: nodes speak to each other over TLS only. Put the file back, or issue the \
         node a certificate with the cluster's peer CA (docs/operate/tls.md says how). If an earlier \
         version's `epochd dev` made this folder, use another --data-dir"
    )]
    Missing(PathBuf),
    #[error("{} cannot be read: check the path and the file's owner", epoch_core::path_unless_secret(.0))]
    Unreadable(PathBuf, #[source] io::Error),
    #[error("{0} has no certificate in PEM (BEGIN CERTIFICATE), or a damaged one")]
    NoCertificate(PathBuf),
    #[error("{0} has no unencrypted private key in PEM (BEGIN PRIVATE KEY)")]
    NoKey(PathBuf),
    #[error("{0} has a certificate that cannot be trusted as a CA's")]
    Root(PathBuf, #[source] rustls::Error),
    #[error("{0} cannot be used with {1}: are both of the same pair?")]
    Pair(PathBuf, PathBuf, #[source] rustls::Error),
    #[error(
        "the other nodes would refuse {path}: {why}, by the CA in {ca}. If it is about time, check \
         this machine's clock. Otherwise put the right files back, or issue the node another \
         certificate"
    )]
    Refused {
        path: PathBuf,
        ca: PathBuf,
        why: String,
    },
    #[error(
        "{0} has expired, or is not valid yet and will be used once it is; check its dates and this \
         machine's clock"
    )]
    OutOfDate(PathBuf),
    #[error("{0} cannot be used to verify clients")]
    Verifier(PathBuf, #[source] rustls::server::VerifierBuilderError),
    #[error("TLS 1.3 cannot be set up")]
    Protocol(#[source] rustls::Error),
}

/// The files of one end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// This end's certificate, with its chain.
    pub cert: PathBuf,
    /// The certificate's key, unencrypted.
    pub key: PathBuf,
    /// The CAs of the other end's certificates. Without them, no certificate is requested from the
    /// other end.
    pub ca: Option<PathBuf>,
}

impl TlsFiles {
    pub(super) fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.cert, &self.key].into_iter().chain(&self.ca)
    }

    pub(super) fn read_pair(
        &self,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
        let chain = certificates(&self.cert)?;
        // Drop the parser's error, which could reveal parts of the key.
        let key = PrivateKeyDer::from_pem_slice(read_text(&self.key)?.as_bytes())
            .map_err(|_not_a_key| TlsError::NoKey(self.key.clone()))?;
        Ok((chain, key))
    }

    pub(super) fn mismatch(&self, source: rustls::Error) -> TlsError {
        TlsError::Pair(self.cert.clone(), self.key.clone(), source)
    }
}

pub(super) fn read_text(path: &Path) -> Result<String, TlsError> {
    let bytes = read_bounded(&RealFs, path, FILE_BYTES_MAX)
        .map_err(|source| TlsError::Unreadable(path.into(), source))?;
    Ok(decode_text_lossy(&bytes).into_owned())
}

/// Like [`read_text`], but can also read from a pipe. A running node must not use it: the node
/// rereads its files, and a pipe would block it.
pub(super) fn read_text_once(path: &Path) -> Result<String, TlsError> {
    let unreadable = |source| TlsError::Unreadable(path.into(), source);
    let mut file = File::open(path)
        .map_err(unreadable)?
        .take(FILE_BYTES_MAX as u64 + 1);
    let mut bytes = Vec::new();
    if file.read_to_end(&mut bytes).map_err(unreadable)? > FILE_BYTES_MAX {
        return Err(unreadable(io::ErrorKind::FileTooLarge.into()));
    }
    Ok(decode_text_lossy(&bytes).into_owned())
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    match CertificateDer::pem_slice_iter(read_text(path)?.as_bytes()).collect::<Result<Vec<_>, _>>()
    {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) | Err(_) => Err(TlsError::NoCertificate(path.into())),
    }
}

/// Trusts every CA in the file equally, so that a new CA can overlap with the old one.
pub(super) fn roots(path: &Path) -> Result<RootCertStore, TlsError> {
    roots_of(path, certificates(path)?)
}

/// Like [`roots`], for certificates that were already read from `path`.
pub(super) fn roots_of(
    path: &Path,
    cas: Vec<CertificateDer<'_>>,
) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in cas {
        let added = roots.add(certificate);
        added.map_err(|source| TlsError::Root(path.into(), source))?;
    }
    Ok(roots)
}

pub(super) fn read_key(path: &Path) -> Result<TlsKey, TlsError> {
    // Drop the parser's error, which could reveal parts of the key.
    TlsKey::parse(&read_text(path)?).map_err(|_not_a_key| TlsError::NoKey(path.into()))
}

/// Writes a certificate, its key and the other end's CAs into a data folder.
pub(super) fn install(data_dir: &Path, files: [&str; 3], texts: [&str; 3]) -> anyhow::Result<()> {
    let folder = data_dir.join(FOLDER);
    std::iter::zip(files, texts)
        .try_for_each(|(file, text)| write_private(&folder.join(file), text))
}

/// Durably writes a file that only its owner can read. Creates its folder if needed, also for the
/// owner only.
pub fn write_private(path: &Path, text: &str) -> anyhow::Result<()> {
    path.parent()
        .map_or(Ok(()), |folder| RealFs.create_folder(folder))
        .and_then(|()| write_durably(&RealFs, path, text.as_bytes()))
        .with_context(|| format!("{} cannot be written", path.display()))
}
