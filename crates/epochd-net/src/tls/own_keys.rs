//! This file stores the TLS keys that a node generates itself, and the certificates that are issued
//! for those keys. A certificate for any other key is refused.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epochd_enrolment::{Certificate, TlsKey};

use super::files::{self, CLIENT_FILES, PEER_FILES, install, read_key, write_private};
use super::{FOLDER, PeerName, peer};

/// Reads the key in the file `path`. If there is no such file, generates a key and stores it there.
pub fn read_or_make(path: &Path) -> Result<TlsKey> {
    if !path.try_exists()? {
        write_private(path, &TlsKey::generate()?.private())?;
    }
    Ok(read_key(path)?)
}

/// Whether a data folder has been given a node's identity.
pub fn has_peer_certificate(data_dir: &Path) -> bool {
    let [certificate, ..] = PEER_FILES;
    data_dir.join(FOLDER).join(certificate).exists()
}

/// Stores a node's key and certificate. First checks that nodes that trust `cas` would accept the
/// certificate as that of `name`.
pub fn install_peer(
    data_dir: &Path,
    name: PeerName,
    key: &TlsKey,
    certificate: &str,
    cas: &str,
) -> Result<()> {
    ensure!(
        Certificate::parse(certificate)?.is_for(key),
        "the delivery was made for the keys of another disk"
    );
    peer::check(name, certificate, cas)
        .context("its peer certificate is not valid; check both machines' clocks")?;
    install(data_dir, PEER_FILES, [certificate, &key.private(), cas])
}

/// The server certificate and its key in a data folder.
#[derive(Debug)]
pub struct ServerFiles {
    certificate: PathBuf,
    key: PathBuf,
}

impl ServerFiles {
    /// The paths of the two files in `data_dir`. The files need not exist.
    pub fn of(data_dir: &Path) -> Self {
        let [certificate, key, _ca] = CLIENT_FILES.map(|file| data_dir.join(FOLDER).join(file));
        Self { certificate, key }
    }

    /// Makes a key and a self-signed certificate, unless there is a certificate.
    pub fn provide(&self) -> Result<()> {
        if self.certificate.try_exists()? || self.certificate.is_symlink() {
            return Ok(());
        }
        let key = read_or_make(&self.key)?;
        write_private(&self.certificate, &key.provisional_certificate()?)
    }

    /// Reads the first certificate in the file. Nothing else is taken from the file, because it may
    /// hold the key too.
    pub fn certificate(&self) -> Result<Certificate> {
        let parsed = Certificate::parse(&files::read_text(&self.certificate)?);
        parsed.with_context(|| self.certificate.display().to_string())
    }
}
