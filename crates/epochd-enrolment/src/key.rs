//! A private TLS key, and the error of all work on keys and certificates.

use rcgen::KeyPair;

use crate::secrets::NoRandomness;

/// Why a key or a certificate cannot be read or made.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum IssueError {
    #[error("there is no certificate in PEM (BEGIN CERTIFICATE), or a damaged one")]
    NoCertificate,
    #[error("the certificate and the key do not belong together")]
    OtherKey,
    #[error("{0:?} is no host name or IP address: write it without a scheme and a port")]
    HostName(String),
    #[error(transparent)]
    Encoding(#[from] rcgen::Error),
    #[error(transparent)]
    Randomness(#[from] NoRandomness),
}

/// A private key.
#[derive(Debug)]
pub struct TlsKey(pub(crate) KeyPair);

impl TlsKey {
    /// A new key, on the curve P-256.
    pub fn generate() -> Result<Self, IssueError> {
        Ok(Self(KeyPair::generate()?))
    }

    /// Reads an unencrypted key.
    pub fn parse(pem: &str) -> Result<Self, IssueError> {
        Ok(Self(KeyPair::from_pem(pem)?))
    }

    /// The private key.
    pub fn private(&self) -> String {
        self.0.serialize_pem()
    }

    /// The public key.
    pub fn public(&self) -> String {
        self.0.public_key_pem()
    }
}
