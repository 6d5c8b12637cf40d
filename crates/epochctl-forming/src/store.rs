//! Where a cluster's keys are kept: named texts that are created once. Only a CA's are ever changed.

mod folder;
mod kubernetes;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use self::kubernetes::{Secrets, SecretsError};

/// Why the key store cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum StoreError {
    #[error("{} cannot be read or written", .0.display())]
    File(PathBuf, #[source] io::Error),
    #[error(transparent)]
    Kubernetes(#[from] SecretsError),
}

/// A cluster's keys, and the records of its forming.
#[derive(Debug)]
pub enum KeyStore {
    /// One file for each entry.
    Folder(PathBuf),
    /// Secrets in the namespace of this pod.
    Kubernetes(Secrets),
}

impl KeyStore {
    /// Opens the store at `place`: a folder, which need not exist yet, or `kubernetes:NAME`.
    pub fn at(place: &Path) -> Result<Self, StoreError> {
        match place
            .to_str()
            .and_then(|text| text.strip_prefix("kubernetes:"))
        {
            Some(name) => Ok(Self::Kubernetes(Secrets::in_pod(name)?)),
            None => Ok(Self::Folder(place.to_owned())),
        }
    }

    pub(crate) async fn read(&self, entry: &str) -> Result<Option<String>, StoreError> {
        match self {
            Self::Folder(path) => folder::read(path, entry),
            Self::Kubernetes(secrets) => Ok(secrets.read(entry).await?),
        }
    }

    pub(crate) async fn has(&self, entry: &str) -> Result<bool, StoreError> {
        Ok(self.read(entry).await?.is_some())
    }

    /// Durably creates an entry, unless it exists. Returns the entry's text afterwards.
    pub(crate) async fn create(&self, entry: &str, text: &str) -> Result<String, StoreError> {
        // Read first, so that a run that changes nothing also works on a read-only store.
        if let Some(existing) = self.read(entry).await? {
            return Ok(existing);
        }
        self.swap(entry, None, text).await
    }

    /// Durably stores `text`, if the entry is missing or has the text `old`. Returns the entry's
    /// text afterwards.
    pub(crate) async fn swap(
        &self,
        entry: &str,
        old: Option<&str>,
        text: &str,
    ) -> Result<String, StoreError> {
        match self {
            Self::Folder(path) => folder::swap(path, entry, old, text),
            Self::Kubernetes(secrets) => Ok(secrets.swap(entry, old, text).await?),
        }
    }
}

impl fmt::Display for KeyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => path.display().fmt(f),
            Self::Kubernetes(secrets) => secrets.fmt(f),
        }
    }
}
