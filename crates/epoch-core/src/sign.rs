//! Signing keys. Nodes and operators need them; a resource needs only public keys.

use std::fmt;

use aws_lc_rs::encoding::AsBigEndian as _;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::bundle::BundleError;
use crate::claims::{Claims, ClaimsError};
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::jws::{JwsError, Signature, TextKind, compose};
use crate::key_offer::KeyOffer;
use crate::keys::{KeyId, VerifyingKey};
use crate::statement::Statement;

/// Why a private key cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SigningKeyError {
    /// The bytes are not an Ed25519 private key.
    #[error("the bytes are not an Ed25519 private key: {detail}; restore or replace the key file")]
    Invalid {
        /// The crypto library's message.
        detail: String,
    },
    /// The crypto library failed.
    #[error("the crypto library could not {step}; report it")]
    Crypto {
        /// The operation that failed.
        step: &'static str,
    },
}

/// An Ed25519 private key. `Debug` does not reveal it.
pub struct SigningKey {
    pair: Ed25519KeyPair,
    verifying: VerifyingKey,
    /// The encoded JWT header and the dot that follows it. They are the same for every certificate
    /// of this key.
    header: String,
}

impl SigningKey {
    /// Derives the key from 32 secret random bytes. The caller generates them, and erases them
    /// afterwards. Ed25519 libraries call this secret the seed, and so do the public names here.
    ///
    /// # Errors
    /// The crypto library rejects the secret.
    pub fn from_seed(secret: &[u8; 32]) -> Result<Self, SigningKeyError> {
        Ed25519KeyPair::from_seed_unchecked(secret)
            .map_err(invalid)
            .and_then(Self::from_pair)
    }

    /// Reads a PKCS#8 document of version 1 or 2, as written by [`to_pkcs8`](Self::to_pkcs8) or
    /// OpenSSL.
    ///
    /// # Errors
    /// The document is not PKCS#8, or does not contain an Ed25519 key.
    pub fn from_pkcs8(document: &[u8]) -> Result<Self, SigningKeyError> {
        Ed25519KeyPair::from_pkcs8_maybe_unchecked(document)
            .map_err(invalid)
            .and_then(Self::from_pair)
    }

    fn from_pair(pair: Ed25519KeyPair) -> Result<Self, SigningKeyError> {
        let public = pair.public_key().as_ref().try_into();
        let public = public.map_err(failed("export the public key"))?;
        let verifying = VerifyingKey::new(public);
        let header = format!("{}.", TextKind::Certificate.header(verifying.id()));
        Ok(Self {
            pair,
            verifying,
            header,
        })
    }

    /// The private key as a PKCS#8 version 2 document. Keep it secret. The document includes the
    /// public key, so that a reader can detect damage to either key.
    ///
    /// # Errors
    /// The crypto library fails.
    pub fn to_pkcs8(&self) -> Result<Vec<u8>, SigningKeyError> {
        let document = self.pair.to_pkcs8().map_err(failed("encode the key"))?;
        Ok(document.as_ref().to_vec())
    }

    /// The key's 32-byte secret, as [`from_seed`](Self::from_seed) takes it.
    ///
    /// # Errors
    /// The crypto library fails.
    pub fn to_seed(&self) -> Result<[u8; 32], SigningKeyError> {
        let step = "export the key's seed";
        let secret = self.pair.seed().map_err(failed(step))?;
        let bytes = secret.as_be_bytes().map_err(failed(step))?;
        bytes.as_ref().try_into().map_err(failed(step))
    }

    /// The public key.
    #[must_use]
    pub fn verifying_key(&self) -> &VerifyingKey {
        &self.verifying
    }

    /// The key id.
    #[must_use]
    pub fn id(&self) -> KeyId {
        self.verifying.id()
    }

    /// Signs `claims`, and returns the certificate's token. Equal claims give equal tokens.
    ///
    /// # Errors
    /// The token would exceed the size that verifiers accept.
    pub fn sign(&self, claims: &Claims) -> Result<String, ClaimsError> {
        let token = self.sign_under(&self.header, &claims.to_json());
        let len = token.len();
        let max = TextKind::Certificate.part_bytes_max();
        if len > max {
            return Err(JwsError::TooLarge { len, max }.into());
        }
        Ok(token)
    }

    /// Signs a statement, and returns its text. Only the root key's statements verify.
    ///
    /// # Errors
    /// The text would exceed the size that verifiers accept.
    pub fn sign_statement(&self, statement: &Statement) -> Result<String, JwsError> {
        let kind = TextKind::Statement;
        let payload = statement.to_json();
        compose(
            kind,
            &payload,
            &[(self.id(), self.signature(kind, &payload))],
        )
    }

    /// Offers this key as a node's next signing key. `endorser` is a key of that node in the
    /// current bundle.
    ///
    /// # Errors
    /// The node id is out of range.
    pub fn offer(
        &self,
        cluster: ClusterId,
        incarnation: Incarnation,
        node: NodeId,
        endorser: Option<&Self>,
    ) -> Result<KeyOffer, BundleError> {
        let payload = KeyOffer::payload(cluster, incarnation, node, self.verifying_key());
        let signers = std::iter::once(self).chain(endorser);
        let signatures: Vec<_> = signers
            .map(|key| (key.id(), key.signature(TextKind::KeyOffer, &payload)))
            .collect();
        KeyOffer::parse(&compose(TextKind::KeyOffer, &payload, &signatures)?)
    }

    /// Signs a payload that other keys may sign too. [`compose`] joins the signatures into a text.
    #[must_use]
    pub fn signature(&self, kind: TextKind, payload: &str) -> Signature {
        self.sign_bytes(kind.signing_input(self.id(), payload).as_bytes())
    }

    /// Signs a message that is not of any [`TextKind`]. The message must begin with a magic prefix
    /// of its own, so that it cannot be mistaken for a signed text.
    #[must_use]
    pub fn sign_bytes(&self, message: &[u8]) -> Signature {
        let mut signature = [0; 64];
        signature.copy_from_slice(self.pair.sign(message).as_ref());
        signature
    }

    /// Signs a compact JWS. `header` is encoded, and ends with its dot.
    pub(crate) fn sign_under(&self, header: &str, payload: &str) -> String {
        // The length of header, payload and signature in base64, and of the dot between the last
        // two.
        let len = header.len() + payload.len().div_ceil(3) * 4 + 1 + 88;
        let mut token = String::with_capacity(len);
        token.push_str(header);
        URL_SAFE_NO_PAD.encode_string(payload, &mut token);
        let signature = self.pair.sign(token.as_bytes());
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        token
    }
}

/// Drops the library's error, which has no details.
fn failed<E>(step: &'static str) -> impl FnOnce(E) -> SigningKeyError {
    move |_unspecified| SigningKeyError::Crypto { step }
}

fn invalid(rejected: aws_lc_rs::error::KeyRejected) -> SigningKeyError {
    SigningKeyError::Invalid {
        detail: rejected.to_string(),
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningKey")
            .field("id", &self.id())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn keys_round_trip_as_seed_and_as_pkcs8() {
        let key = testing::signing_key(7);
        assert_eq!(key.to_seed(), Ok([7; 32]));
        let document = key.to_pkcs8().unwrap();
        let again = SigningKey::from_pkcs8(&document).unwrap();
        assert_eq!(again.verifying_key(), key.verifying_key());
        let claims = testing::claims(42, "h");
        assert_eq!(again.sign(&claims), key.sign(&claims));
        assert!(SigningKey::from_pkcs8(&document[1..]).is_err());
        for bit in 0..document.len() * 8 {
            let mut damaged = document.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            if let Ok(read) = SigningKey::from_pkcs8(&damaged) {
                assert_eq!(read.id(), key.id(), "bit {bit} makes another key");
            }
        }
        assert!(SigningKey::from_pkcs8(b"").is_err());
    }

    #[test]
    fn a_private_key_is_not_shown() {
        let key = testing::signing_key(7);
        let shown = format!("{key:?}");
        assert_eq!(shown, format!("SigningKey {{ id: {}, .. }}", key.id()));
    }

    #[test]
    fn claims_too_large_for_a_verifier_are_not_signed() {
        let audiences = vec!["\"".repeat(256); 16];
        let claims = testing::claims(42, "h").with_audiences(audiences).unwrap();
        let refused = testing::signing_key(1).sign(&claims);
        testing::assert_err!(refused, ClaimsError::Jws(JwsError::TooLarge { .. }));
    }
}
