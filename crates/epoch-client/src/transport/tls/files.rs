//! The PEM texts of a client's TLS settings, and the files that renew them.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{self, Path, PathBuf};

use crate::error::Error;

/// The largest PEM file, which is more than any certificate chain or set of CAs needs.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// One value for each PEM text that a client may have.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct PemSet<T> {
    pub(super) ca: Option<T>,
    /// The chain and its key.
    pub(super) certificate: Option<(T, T)>,
}

impl PemSet<PathBuf> {
    /// Stores the paths in absolute form, because the process may change its directory.
    pub(super) fn at(ca: Option<&Path>, certificate: Option<(&Path, &Path)>) -> Self {
        let absolute = |path: &Path| path::absolute(path).unwrap_or_else(|_empty| path.into());
        Self {
            ca: ca.map(absolute),
            certificate: certificate.map(|(chain, key)| (absolute(chain), absolute(key))),
        }
    }

    pub(super) fn read(&self) -> Result<PemSet<Vec<u8>>, Error> {
        let read = |path: &PathBuf| {
            let unreadable = |error| {
                format!(
                    "{} cannot be read: {error}",
                    epoch_core::path_unless_secret(path)
                )
            };
            read(path).map_err(|error| Error::usage(unreadable(error)))
        };
        let pair = |(chain, key): &(_, _)| Ok::<_, Error>((read(chain)?, read(key)?));
        Ok(PemSet {
            ca: self.ca.as_ref().map(read).transpose()?,
            certificate: self.certificate.as_ref().map(pair).transpose()?,
        })
    }

    /// Returns `texts`, each replaced by its file's current content. A text is kept if its file is
    /// unreadable or is a pipe. A pipe has been read to its end, and opening it again could block.
    pub(super) fn read_again(&self, mut texts: PemSet<Vec<u8>>) -> PemSet<Vec<u8>> {
        let mut files: Vec<_> = self
            .ca
            .as_ref()
            .zip(texts.ca.as_mut())
            .into_iter()
            .collect();
        if let Some((paths, pair)) = self.certificate.as_ref().zip(texts.certificate.as_mut()) {
            files.extend([(&paths.0, &mut pair.0), (&paths.1, &mut pair.1)]);
        }
        for (path, text) in files.into_iter().filter(|(path, _)| path.is_file()) {
            match read(path) {
                Ok(now) => *text = now,
                Err(error) => tracing::warn!(?path, %error, "a TLS file cannot be read again"),
            }
        }
        texts
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take(FILE_BYTES_MAX);
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}
