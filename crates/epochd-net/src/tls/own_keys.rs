//! This file stores the TLS keys that a node generates itself, and the certificates that are issued
//! for those keys. A certificate for any other key is refused.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epochd_enrolment::{Certificate, TlsKey};
use epochd_store::{FileSystem as _, RealFs};

use super::provision::install;
use super::{FOLDER, PeerName, TlsFiles, client, files, peer, write_private};

/// Reads the key in the file `path`. If there is no such file, generates a key and stores it there.
pub fn read_or_make(path: &Path) -> Result<TlsKey> {
    if !path.try_exists()? {
        write_private(path, &TlsKey::generate()?.private())?;
    }
    read(path)
}

pub(super) fn read(path: &Path) -> Result<TlsKey> {
    // Drop the parser's error, which could reveal parts of the key.
    let key = TlsKey::parse(&files::read_text(path)?);
    Ok(key.map_err(|_not_a_key| files::TlsError::NoKey(path.into()))?)
}

/// Whether a data folder has been given a node's identity.
pub fn has_peer_certificate(data_dir: &Path) -> bool {
    let [certificate, ..] = peer::FILES;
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
    install(data_dir, peer::FILES, [certificate, &key.private(), cas])
}

/// Stores a certificate that is for the key in `files`, or for `next`, which then replaces that key.
///
/// A key and its certificate are two files, and a node does not start unless they match. So both
/// are first written beside their places, the certificate last. After a crash,
/// [`finish_renewals`] moves them if the certificate is there.
pub(super) fn renew(files: &TlsFiles, chain: &str, next: &TlsKey) -> Result<()> {
    let certificate = Certificate::parse(chain)?;
    let has_new_key = certificate.is_for(next);
    ensure!(
        has_new_key || certificate.is_for(&read(&files.key)?),
        "the certificate was made for the key of another disk"
    );
    let now_s = epochd_consensus::clock::wall_ms() / 1_000;
    ensure!(
        (certificate.begins_s..=certificate.expires_s).contains(&now_s),
        "the certificate is not valid now; check both machines' clocks"
    );
    finish_renewal(&files.cert, &files.key)?;
    if has_new_key {
        write_private(&staged(&files.key), &next.private())?;
    }
    write_private(&staged(&files.cert), chain)?;
    finish_renewal(&files.cert, &files.key)
}

/// Completes or undoes the renewals that a crash has cut off.
pub fn finish_renewals(data_dir: &Path) -> Result<()> {
    let folder = data_dir.join(FOLDER);
    [client::FILES, peer::FILES]
        .iter()
        .try_for_each(|[certificate, key, _ca]| {
            finish_renewal(&folder.join(certificate), &folder.join(key))
        })
}

fn finish_renewal(certificate: &Path, key: &Path) -> Result<()> {
    let is_complete = staged(certificate).try_exists()?;
    for file in [key, certificate] {
        if !staged(file).try_exists()? {
            continue;
        }
        let moved = match is_complete {
            true => std::fs::rename(staged(file), file),
            false => std::fs::remove_file(staged(file)),
        };
        moved
            .and_then(|()| {
                file.parent()
                    .map_or(Ok(()), |folder| RealFs.sync_folder(folder))
            })
            .with_context(|| format!("{} cannot be written", file.display()))?;
    }
    Ok(())
}

fn staged(file: &Path) -> PathBuf {
    file.with_extension("renewed")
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
        let [certificate, key, _ca] = client::FILES.map(|file| data_dir.join(FOLDER).join(file));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_that_is_cut_off_at_any_step_leaves_a_matching_pair() {
        for steps in 0..=3 {
            let folder = tempfile::tempdir().unwrap();
            let files = ServerFiles::of(folder.path());
            files.provide().unwrap();
            let next = TlsKey::generate().unwrap();
            if steps >= 1 {
                write_private(&staged(&files.key), &next.private()).unwrap();
            }
            if steps >= 2 {
                let certificate = next.provisional_certificate().unwrap();
                write_private(&staged(&files.certificate), &certificate).unwrap();
            }
            if steps >= 3 {
                std::fs::rename(staged(&files.key), &files.key).unwrap();
            }
            finish_renewals(folder.path()).unwrap();
            let certificate = files.certificate().unwrap();
            assert!(certificate.is_for(&read(&files.key).unwrap()));
            assert_eq!(certificate.is_for(&next), steps >= 2);
            assert_eq!(folder.path().join(FOLDER).read_dir().unwrap().count(), 2);
        }
    }
}
