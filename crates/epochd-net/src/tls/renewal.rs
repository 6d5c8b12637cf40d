//! Replaces a node's certificate and key, so that a crash leaves a pair that matches.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epochd_enrolment::{Certificate, TlsKey};
use epochd_store::{FileSystem as _, RealFs};

use super::FOLDER;
use super::files::{CLIENT_FILES, PEER_FILES, TlsFiles, read_key, write_private};

/// Stores a certificate that is for the key in `files`, or for `next`, which then replaces that key.
///
/// A key and its certificate are two files, and a node does not start unless they match. So both
/// are first written beside their places, the certificate last. After a crash,
/// [`finish_renewals`] moves them if the certificate is there.
pub(super) fn renew(files: &TlsFiles, chain: &str, next: &TlsKey) -> Result<()> {
    let certificate = Certificate::parse(chain)?;
    let has_new_key = certificate.is_for(next);
    ensure!(
        has_new_key || certificate.is_for(&read_key(&files.key)?),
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
    [CLIENT_FILES, PEER_FILES]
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::own_keys::ServerFiles;

    #[test]
    fn a_renewal_that_is_cut_off_at_any_step_leaves_a_matching_pair() {
        for steps in 0..=3 {
            let folder = tempfile::tempdir().unwrap();
            let files = ServerFiles::of(folder.path());
            files.provide().unwrap();
            let [certificate_file, key_file, _ca] =
                CLIENT_FILES.map(|file| folder.path().join(FOLDER).join(file));
            let next = TlsKey::generate().unwrap();
            if steps >= 1 {
                write_private(&staged(&key_file), &next.private()).unwrap();
            }
            if steps >= 2 {
                let certificate = next.provisional_certificate().unwrap();
                write_private(&staged(&certificate_file), &certificate).unwrap();
            }
            if steps >= 3 {
                std::fs::rename(staged(&key_file), &key_file).unwrap();
            }
            finish_renewals(folder.path()).unwrap();
            let certificate = files.certificate().unwrap();
            assert!(certificate.is_for(&read_key(&key_file).unwrap()));
            assert_eq!(certificate.is_for(&next), steps >= 2);
            assert_eq!(folder.path().join(FOLDER).read_dir().unwrap().count(), 2);
        }
    }
}
