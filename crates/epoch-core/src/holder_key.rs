//! The holder's side of a proof of possession (DPoP, RFC 9449).

use serde::Serialize;
use serde_json::{Value, json};

use crate::encoding::encode;
use crate::json;
use crate::proof::{PROOF_TYPE, certificate_hash, without_query};
use crate::sign::{SigningKey, SigningKeyError};
use crate::thumbprint::Thumbprint;

/// A holder's Ed25519 private key. `Debug` does not reveal it.
#[derive(Debug)]
pub struct HolderKey {
    key: SigningKey,
    /// The encoded JWT header and the dot that follows it. They are the same for every proof.
    header: String,
}

impl HolderKey {
    /// Derives the key from 32 secret random bytes. The caller generates them, and erases them
    /// afterwards.
    ///
    /// # Errors
    /// The crypto library rejects the secret.
    pub fn from_seed(secret: &[u8; 32]) -> Result<Self, SigningKeyError> {
        SigningKey::from_seed(secret).map(Self::new)
    }

    /// Reads a PKCS#8 document of version 1 or 2, such as one that OpenSSL writes.
    ///
    /// # Errors
    /// The document is not PKCS#8, or does not contain an Ed25519 key.
    pub fn from_pkcs8(document: &[u8]) -> Result<Self, SigningKeyError> {
        SigningKey::from_pkcs8(document).map(Self::new)
    }

    /// The private key as a PKCS#8 document. Keep it secret.
    ///
    /// # Errors
    /// The crypto library fails.
    pub fn to_pkcs8(&self) -> Result<Vec<u8>, SigningKeyError> {
        self.key.to_pkcs8()
    }

    fn new(key: SigningKey) -> Self {
        let x = key.verifying_key().to_base64url();
        let header = format!(
            r#"{{"typ":"{PROOF_TYPE}","alg":"EdDSA","jwk":{{"kty":"OKP","crv":"Ed25519","x":"{x}"}}}}"#
        );
        let header = format!("{}.", encode(header));
        Self { key, header }
    }

    /// The public key as a JWK.
    #[must_use]
    pub fn public_jwk(&self) -> Value {
        let x = self.key.verifying_key().to_base64url();
        json!({ "kty": "OKP", "crv": "Ed25519", "x": x })
    }

    /// The public key's thumbprint. A session is opened with it, and certificates carry it.
    #[must_use]
    pub fn thumbprint(&self) -> Thumbprint {
        Thumbprint::from_bytes(*self.key.id().as_bytes())
    }

    /// Signs the proof for one request, as a JWT. `certificate` is the token exactly as it is sent,
    /// and `issued_at_s` is in seconds since 1970. Never use a `jti` twice with one key.
    #[must_use]
    pub fn proof(
        &self,
        method: &str,
        url: &str,
        certificate: &str,
        issued_at_s: u64,
        jti: &str,
    ) -> String {
        let wire = WireProof {
            jti,
            htm: method,
            htu: without_query(url),
            iat: issued_at_s,
            ath: certificate_hash(certificate),
        };
        self.key.sign_under(&self.header, &json::to_text(&wire))
    }
}

#[derive(Serialize)]
struct WireProof<'a> {
    jti: &'a str,
    htm: &'a str,
    htu: &'a str,
    iat: u64,
    ath: String,
}
