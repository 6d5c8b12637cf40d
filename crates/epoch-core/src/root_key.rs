//! The operator's offline root key, and its file.

use std::fmt;

use serde::Serialize;

use crate::bundle::{Bundle, BundleError, BundleKey, BundleTerms};
use crate::encoding::{decode, encode};
use crate::fields::{self, FieldError, number, only_members, text};
use crate::id::{ClusterId, Incarnation};
use crate::json;
use crate::jws::{JwsError, TextKind};
use crate::pin::Pin;
use crate::sign::{SigningKey, SigningKeyError};
use crate::signed_bundle::SignedBundle;
use crate::statement::{Statement, StatementError, StatementKind};
use crate::text::decode_text;
use crate::validity::Validity;

/// Longest root key file, in bytes. A longer one is refused before it is parsed.
pub const ROOT_KEY_BYTES_MAX: usize = 1024;
/// The file's format version.
const FORMAT: u64 = 1;
const MEMBERS: [&str; 4] = ["format", "cluster_id", "incarnation", "private_key"];

/// Why a root key file is invalid. No message quotes the input, which may contain the key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RootKeyFileError {
    /// The input exceeds the size limit.
    #[error("the file has {len} bytes; a root key file has at most {ROOT_KEY_BYTES_MAX}")]
    TooLarge {
        /// The actual length, in bytes.
        len: usize,
    },
    /// The input is not strict JSON.
    #[error("the file is not a strict JSON object; use an unmodified root key file")]
    Malformed,
    /// The file has an unknown format version.
    #[error("the file is of the format {found}, not {FORMAT}; use a version that knows it")]
    Format {
        /// The format version in the file.
        found: u64,
    },
    /// A member is missing, malformed or unknown.
    #[error("{0}; use an unmodified root key file")]
    Field(#[from] FieldError),
    /// The private key is invalid.
    #[error(transparent)]
    Key(#[from] SigningKeyError),
}

/// Why the root key refuses to sign.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RootKeyError {
    /// The bundle belongs to another cluster or another root key.
    #[error(
        "the bundle is of {found}, the root key of {expected}; check the root key file and the chain"
    )]
    OtherPin {
        /// The bundle's pin.
        found: String,
        /// The root key's pin.
        expected: String,
    },
    /// The bundle is from an earlier incarnation. Its successor could not outrank the current
    /// bundles.
    #[error(
        "the bundle is of incarnation {found}, and the root key has signed for {known} since; \
         fetch the chain from the restored cluster"
    )]
    IncarnationVoid {
        /// The bundle's incarnation.
        found: Incarnation,
        /// The latest incarnation that the key has signed for.
        known: Incarnation,
    },
    /// A new incarnation must be higher than the last.
    #[error("incarnation {found} is not above {known}, for which the root key has signed already")]
    IncarnationNotNew {
        /// The proposed incarnation.
        found: Incarnation,
        /// The latest incarnation that the key has signed for.
        known: Incarnation,
    },
    /// The bundle would be invalid.
    #[error(transparent)]
    Bundle(#[from] BundleError),
    /// The statement would be invalid.
    #[error(transparent)]
    Statement(#[from] StatementError),
    /// The text would be too long.
    #[error(transparent)]
    Jws(#[from] JwsError),
}

/// The terms that the operator chooses for an incarnation's first bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirstTerms {
    /// `iat`: seconds since 1970.
    pub issued_at_s: u64,
    /// How long the bundle and each renewal are valid, in seconds
    /// ([`BUNDLE_LIFETIME_S`](crate::BUNDLE_LIFETIME_S)).
    pub lifetime_s: u64,
    /// How long a resource may cache the bundle, in seconds
    /// ([`BUNDLE_AGE_S`](crate::BUNDLE_AGE_S)). Must be below `lifetime_s`.
    pub max_age_s: u64,
}

/// A cluster's root key, and the latest incarnation that it has signed a bundle for. `Debug` does
/// not reveal the key.
pub struct RootKey {
    cluster: ClusterId,
    incarnation: Incarnation,
    key: SigningKey,
}

impl RootKey {
    /// Derives a new cluster's key from 32 secret random bytes. The caller generates them, and
    /// erases them afterwards.
    ///
    /// # Errors
    /// The crypto library rejects the secret.
    pub fn from_seed(
        cluster: ClusterId,
        incarnation: Incarnation,
        secret: &[u8; 32],
    ) -> Result<Self, SigningKeyError> {
        Ok(Self {
            cluster,
            incarnation,
            key: SigningKey::from_seed(secret)?,
        })
    }

    /// Parses a root key file.
    ///
    /// # Errors
    /// The file is too long, not strict JSON or of an unknown format; a member is missing,
    /// malformed or unknown; or the key is not an Ed25519 key.
    pub fn from_json(content: &[u8]) -> Result<Self, RootKeyFileError> {
        if content.len() > ROOT_KEY_BYTES_MAX {
            let len = content.len();
            return Err(RootKeyFileError::TooLarge { len });
        }
        let content = decode_text(content).map_err(|_damaged| RootKeyFileError::Malformed)?;
        let map = json::object(content.as_bytes())
            .map_err(|_may_be_secret| RootKeyFileError::Malformed)?;
        match number(&map, "format")? {
            FORMAT => {}
            found => return Err(RootKeyFileError::Format { found }),
        }
        only_members(&map, "the root key's file", &MEMBERS)?;
        let document = decode(text(&map, "private_key")?);
        let document = document.ok_or(fields::malformed("private_key", "PKCS#8 as base64url"))?;
        Ok(Self {
            cluster: fields::uuid(&map, "cluster_id")?,
            incarnation: fields::uuid(&map, "incarnation")?,
            key: SigningKey::from_pkcs8(&document)?,
        })
    }

    /// Returns the file's content: one line of JSON, with a newline. Keep it secret.
    ///
    /// # Errors
    /// The crypto library fails.
    pub fn to_json(&self) -> Result<String, SigningKeyError> {
        let wire = WireRootKey {
            format: FORMAT,
            cluster_id: self.cluster.to_string(),
            incarnation: self.incarnation.to_string(),
            private_key: encode(self.key.to_pkcs8()?),
        };
        Ok(json::to_text(&wire) + "\n")
    }

    /// The pin to give to resources. It is not secret.
    #[must_use]
    pub fn pin(&self) -> Pin {
        Pin {
            cluster: self.cluster,
            root: self.key.verifying_key().clone(),
        }
    }

    /// The latest incarnation that the key has signed a bundle for.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Moves the key to a new incarnation. Replace the key's file before you publish anything that
    /// it signs, so that no incarnation is started twice.
    ///
    /// # Errors
    /// The incarnation is not higher than the current one.
    pub fn for_new_incarnation(mut self, incarnation: Incarnation) -> Result<Self, RootKeyError> {
        let found = incarnation;
        let known = self.incarnation;
        if found <= known {
            return Err(RootKeyError::IncarnationNotNew { found, known });
        }
        self.incarnation = incarnation;
        Ok(self)
    }

    /// Signs the incarnation's first bundle, which has sequence number 1.
    ///
    /// # Errors
    /// The terms or the keys are out of bounds.
    pub fn sign_first(
        &self,
        terms: FirstTerms,
        keys: Vec<BundleKey>,
    ) -> Result<SignedBundle, RootKeyError> {
        let terms = BundleTerms {
            cluster: self.cluster,
            incarnation: self.incarnation,
            sequence: 1,
            root: self.key.verifying_key().clone(),
            issued_at_s: terms.issued_at_s,
            expires_at_s: terms.issued_at_s.saturating_add(terms.lifetime_s),
            lifetime_s: terms.lifetime_s,
            max_age_s: terms.max_age_s,
        };
        self.sign(&Bundle::new(terms, keys)?)
    }

    /// Signs the successor of `current` with the root key alone. It has the same terms and these
    /// keys.
    ///
    /// # Errors
    /// `current` has another pin or an earlier incarnation, `issued_at_s` is before its time of
    /// issue, or the keys are out of bounds.
    pub fn sign_next(
        &self,
        current: &Bundle,
        issued_at_s: u64,
        keys: Vec<BundleKey>,
    ) -> Result<SignedBundle, RootKeyError> {
        self.check_pin(&current.terms().pin())?;
        self.sign_replacement(current, issued_at_s, keys)
    }

    /// Like [`sign_next`](Self::sign_next), but `current` may name another root key of the same
    /// cluster. This key takes that one's place.
    ///
    /// # Errors
    /// `current` is of another cluster or an earlier incarnation, `issued_at_s` is before its time
    /// of issue, or the keys are out of bounds.
    pub fn sign_replacement(
        &self,
        current: &Bundle,
        issued_at_s: u64,
        keys: Vec<BundleKey>,
    ) -> Result<SignedBundle, RootKeyError> {
        let terms = BundleTerms {
            root: self.key.verifying_key().clone(),
            ..current.next(issued_at_s, keys.clone())?.terms().clone()
        };
        self.check_pin(&terms.pin())?;
        let found = terms.incarnation;
        if found < self.incarnation {
            let known = self.incarnation;
            return Err(RootKeyError::IncarnationVoid { found, known });
        }
        self.sign(&Bundle::new(terms, keys)?)
    }

    fn check_pin(&self, pin: &Pin) -> Result<(), RootKeyError> {
        if *pin == self.pin() {
            return Ok(());
        }
        let found = pin.to_string();
        let expected = self.pin().to_string();
        Err(RootKeyError::OtherPin { found, expected })
    }

    /// Signs an operator's statement, and returns its text.
    ///
    /// # Errors
    /// The validity or the content is out of bounds.
    pub fn sign_statement(
        &self,
        validity: Validity,
        kind: StatementKind,
    ) -> Result<String, RootKeyError> {
        let statement = Statement::new(self.cluster, validity, kind)?;
        Ok(self.key.sign_statement(&statement)?)
    }

    fn sign(&self, bundle: &Bundle) -> Result<SignedBundle, RootKeyError> {
        let payload = bundle.to_json();
        let signature = self.key.signature(TextKind::Bundle, &payload);
        let signed = SignedBundle::from_parts(payload, vec![(self.key.id(), signature)])?;
        Ok(signed)
    }
}

impl fmt::Debug for RootKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RootKey")
            .field("pin", &self.pin().to_string())
            .field("incarnation", &self.incarnation)
            .finish_non_exhaustive()
    }
}

#[derive(Serialize)]
struct WireRootKey {
    format: u64,
    cluster_id: String,
    incarnation: String,
    private_key: String,
}

#[cfg(test)]
mod tests;
