//! Public keys, their ids, and key sets as JWKS documents (RFC 7517).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use jsonwebtoken::DecodingKey;
use serde_json::{Value, json};

use crate::encoding::{decode32, digest, encode, sha256};
use crate::json::{self, JsonObject};
use crate::text::decode_text;

/// Longest JWKS document, in bytes; a longer one is refused before it is parsed.
pub const JWKS_BYTES_MAX: usize = 64 * 1024;
/// The most keys that a JWKS document may have, including keys that are not Ed25519 signing keys.
const JWKS_KEYS_MAX: usize = 128;

digest!(
    /// A key id (`kid`): the SHA-256 thumbprint of a public key (RFC 7638), shown as base64url.
    KeyId([u8; 32]),
    VerifyingKeyError,
    malformed
);

impl KeyId {
    /// The thumbprint of an Ed25519 public key.
    #[must_use]
    pub fn of(public_key: &[u8; 32]) -> Self {
        // The required members in lexicographic order, without spaces: RFC 7638, section 3.
        let x = encode(public_key);
        let jwk = format!(r#"{{"crv":"Ed25519","kty":"OKP","x":"{x}"}}"#);
        Self(sha256(jwk))
    }
}

fn malformed(text: &str) -> VerifyingKeyError {
    let text = json::excerpt(text);
    VerifyingKeyError { text }
}

/// Text that is not a key or a key id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not 32 bytes as base64url without padding")]
pub struct VerifyingKeyError {
    /// The input, cut to 64 characters.
    pub text: String,
}

/// An Ed25519 public key.
#[derive(Clone)]
pub struct VerifyingKey {
    bytes: [u8; 32],
    id: KeyId,
    pub(crate) decoding: DecodingKey,
}

impl VerifyingKey {
    /// Wraps a raw public key (RFC 8032). Any 32 bytes are accepted: if they are not a curve point,
    /// no signature verifies.
    #[must_use]
    pub fn new(bytes: [u8; 32]) -> Self {
        // Despite its name, `from_ed_der` takes the raw key.
        Self {
            bytes,
            id: KeyId::of(&bytes),
            decoding: DecodingKey::from_ed_der(&bytes),
        }
    }

    /// The key id.
    #[must_use]
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// The raw public key.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.bytes
    }

    /// The raw public key as base64url without padding, as in a JWK's `x`.
    #[must_use]
    pub fn to_base64url(&self) -> String {
        encode(self.bytes)
    }

    /// The key as a JWK.
    #[must_use]
    pub fn to_jwk(&self) -> Value {
        json!({
            "kty": "OKP",
            "crv": "Ed25519",
            "x": self.to_base64url(),
            "kid": self.id.to_string(),
            "alg": "EdDSA",
            "use": "sig",
        })
    }
}

impl FromStr for VerifyingKey {
    type Err = VerifyingKeyError;
    /// Reads the raw key as base64url without padding, as in a JWK's `x`.
    fn from_str(text: &str) -> Result<Self, VerifyingKeyError> {
        decode32(text).map(Self::new).ok_or_else(|| malformed(text))
    }
}

impl PartialEq for VerifyingKey {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for VerifyingKey {}

impl fmt::Debug for VerifyingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("VerifyingKey").field(&self.id).finish()
    }
}

/// Why a JWKS document was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeySetError {
    /// The document is too long.
    #[error("the key set has {len} bytes; at most {JWKS_BYTES_MAX} are accepted")]
    TooLarge {
        /// The actual length, in bytes.
        len: usize,
    },
    /// The document is not JSON, or repeats a member name.
    #[error("the key set is not strict JSON: {detail}; fetch it again")]
    Malformed {
        /// A description of the defect.
        detail: String,
    },
    /// There is no list of keys.
    #[error("the key set has no list \"keys\" of objects; check the address it came from")]
    NoKeys,
    /// The list is too long.
    #[error("the key set has {count} keys; at most {JWKS_KEYS_MAX} are accepted")]
    TooManyKeys {
        /// The actual number.
        count: usize,
    },
    /// Two keys have the same id.
    #[error("the key set has two keys with the kid {kid:?}; fetch it again")]
    DuplicateKeyId {
        /// The key id.
        kid: String,
    },
    /// An Ed25519 key's `x` is missing or malformed.
    #[error("a key of the set has no valid x: 32 bytes as base64url without padding")]
    InvalidKey,
    /// A key's `kid` is not its thumbprint.
    #[error("the key {expected} has the kid {kid:?} in the key set; fetch it again")]
    KeyIdMismatch {
        /// The `kid` in the document.
        kid: String,
        /// The key's thumbprint.
        expected: KeyId,
    },
    /// The document contains a private key.
    #[error("the key set contains a private key; replace that key at once")]
    PrivateKey,
}

/// The keys that a verifier trusts, by id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeySet {
    keys: BTreeMap<KeyId, VerifyingKey>,
}

impl KeySet {
    /// Reads a JWKS document. Keys other than Ed25519 signing keys are skipped.
    ///
    /// # Errors
    /// The document is too long or not strict JSON, a `kid` is repeated or is not its key's
    /// thumbprint, or a key is private.
    pub fn from_jwks(document: &[u8]) -> Result<Self, KeySetError> {
        if document.len() > JWKS_BYTES_MAX {
            return Err(KeySetError::TooLarge {
                len: document.len(),
            });
        }
        let malformed = |detail| KeySetError::Malformed { detail };
        let text = decode_text(document).map_err(|error| malformed(error.to_string()))?;
        let map = json::object(text.as_bytes()).map_err(|error| malformed(error.to_string()))?;
        let list = map
            .get("keys")
            .and_then(Value::as_array)
            .ok_or(KeySetError::NoKeys)?;
        if list.len() > JWKS_KEYS_MAX {
            return Err(KeySetError::TooManyKeys { count: list.len() });
        }
        let mut names = BTreeSet::new();
        let mut keys = Self::default();
        for jwk in list {
            let jwk = jwk.as_object().ok_or(KeySetError::NoKeys)?;
            if let Some(kid) = jwk.get("kid").and_then(Value::as_str)
                && !names.insert(kid)
            {
                return Err(KeySetError::DuplicateKeyId {
                    kid: json::excerpt(kid),
                });
            }
            if let Some(key) = read_jwk(jwk)?
                && let Some(twice) = keys.keys.insert(key.id, key)
            {
                return Err(KeySetError::DuplicateKeyId {
                    kid: twice.id.to_string(),
                });
            }
        }
        Ok(keys)
    }

    /// The set as a JWKS document, ordered by key id.
    #[must_use]
    pub fn to_jwks(&self) -> Value {
        json!({ "keys": self.iter().map(VerifyingKey::to_jwk).collect::<Vec<_>>() })
    }

    /// Adds a key. Returns whether it is new.
    pub fn insert(&mut self, key: VerifyingKey) -> bool {
        self.keys.insert(key.id, key).is_none()
    }

    /// Finds a key by its id.
    #[must_use]
    pub fn find(&self, id: KeyId) -> Option<&VerifyingKey> {
        self.keys.get(&id)
    }

    /// The keys, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &VerifyingKey> {
        self.keys.values()
    }

    /// How many keys there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether the set has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

impl FromIterator<VerifyingKey> for KeySet {
    fn from_iter<I: IntoIterator<Item = VerifyingKey>>(keys: I) -> Self {
        Self {
            keys: keys.into_iter().map(|key| (key.id, key)).collect(),
        }
    }
}

/// Reads one JWK. Returns `None` if it is not an Ed25519 signing key.
fn read_jwk(jwk: &JsonObject) -> Result<Option<VerifyingKey>, KeySetError> {
    let text = |name| jwk.get(name).and_then(Value::as_str);
    let absent_or = |name, allowed| !jwk.contains_key(name) || text(name) == Some(allowed);
    if text("kty") != Some("OKP") || text("crv") != Some("Ed25519") {
        return Ok(None);
    }
    if jwk.contains_key("d") {
        return Err(KeySetError::PrivateKey);
    }
    if !absent_or("alg", "EdDSA") || !absent_or("use", "sig") {
        return Ok(None);
    }
    let x = text("x").ok_or(KeySetError::InvalidKey)?;
    let key: VerifyingKey = x.parse().map_err(|_malformed| KeySetError::InvalidKey)?;
    match jwk.get("kid") {
        Some(kid) if kid.as_str() != Some(key.id.to_string().as_str()) => {
            let kid = json::excerpt(kid.as_str().unwrap_or("not text"));
            Err(KeySetError::KeyIdMismatch {
                kid,
                expected: key.id,
            })
        }
        Some(_) | None => Ok(Some(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;

    fn read(keys: &str) -> Result<KeySet, KeySetError> {
        KeySet::from_jwks(format!(r#"{{"keys":[{keys}]}}"#).as_bytes())
    }

    #[test]
    fn a_key_set_round_trips_and_skips_other_kinds() {
        let keys = key_set(&[1, 2]);
        let mut document = keys.to_jwks();
        let others = [
            json!({ "kty": "RSA", "n": "AQAB", "e": "AQAB", "kid": "r" }),
            json!({ "kty": "EC", "crv": "P-256", "x": "AA", "y": "AA" }),
            json!({ "kty": "OKP", "crv": "X25519", "x": "AA" }),
            json!({ "kty": "oct", "k": "AA" }),
            json!({ "kty": "OKP", "crv": "Ed25519", "x": "AA", "use": "enc" }),
            json!({ "kty": "OKP", "crv": "Ed25519", "x": "AA", "alg": "ES256" }),
        ];
        document["keys"].as_array_mut().unwrap().extend(others);
        assert_eq!(KeySet::from_jwks(document.to_string().as_bytes()), Ok(keys));
    }

    #[test]
    fn a_key_or_a_kid_given_twice_is_refused() {
        let jwk = &public_key(1).to_jwk().to_string();
        let nameless = &without(jwk, "kid");
        assert!(read(nameless).is_ok());
        let others = r#"{"kty":"RSA","kid":"r"},{"kty":"EC","kid":"r"}"#;
        for twice in [
            &format!("{jwk},{jwk}"),
            &format!("{nameless},{jwk}"),
            others,
        ] {
            assert_err!(read(twice), KeySetError::DuplicateKeyId { .. });
        }
    }

    #[test]
    fn malformed_and_unsafe_documents_are_refused() {
        let jwk = &public_key(1).to_jwk().to_string();
        for bad in each(r#"["AA", 1]"#) {
            assert_err!(read(&with(jwk, "x", bad.clone())), KeySetError::InvalidKey);
            let misnamed = read(&with(jwk, "kid", bad));
            assert_err!(misnamed, KeySetError::KeyIdMismatch { .. });
        }
        assert_err!(read(&with(jwk, "d", "AA")), KeySetError::PrivateKey);
        assert_err!(KeySet::from_jwks(b"{}"), KeySetError::NoKeys);
        assert_err!(read("1"), KeySetError::NoKeys);
        let many = ["{}"; JWKS_KEYS_MAX + 1].join(",");
        assert_err!(read(&many), KeySetError::TooManyKeys { .. });
        let long = " ".repeat(JWKS_BYTES_MAX);
        assert_err!(read(&long), KeySetError::TooLarge { .. });
        assert_err!(read(r#"],"keys":["#), KeySetError::Malformed { .. });
    }
}
