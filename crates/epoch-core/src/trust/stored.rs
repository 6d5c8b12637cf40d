//! The form in which a resource stores its [`Trust`] across restarts.

use serde_json::json;

use super::{SignedStatement, Trust};
use crate::bundle::BundleError;
use crate::fields::{self, FieldError, only_members, text};
use crate::json;
use crate::pin::Pin;
use crate::pins::Pins;
use crate::signed_bundle::SignedBundle;
use crate::statement::{Statement, StatementError};
use crate::trust_error::TrustError;

const FORMAT: &str = "epochd-trust-1";
/// Longest stored form, in bytes. It fits a bundle with nine signatures, and a statement.
pub const TRUST_BYTES_MAX: usize = 64 * 1024;

/// Why stored trust cannot be used. The caller can start again from the pin, but may then miss a
/// rollback of the bundle.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoredTrustError {
    /// The input exceeds the size limit.
    #[error("the stored trust has {len} bytes; at most {TRUST_BYTES_MAX} are accepted; restore it")]
    TooLarge {
        /// The actual length, in bytes.
        len: usize,
    },
    /// The input is not strict JSON, or has another format.
    #[error("the stored trust is not of the format {FORMAT}: {detail}; restore it, or remove it")]
    Malformed {
        /// A description of the defect.
        detail: String,
    },
    /// A member is missing, malformed or unknown.
    #[error("the stored trust: {0}; restore it, or remove it")]
    Field(#[from] FieldError),
    /// The trust was stored under another pin.
    #[error("the stored trust is of the pin {found}, not {expected}; check the pin")]
    OtherPin {
        /// The stored pin.
        found: String,
        /// The pin given.
        expected: String,
    },
    /// The stored bundle is malformed.
    #[error("the stored bundle: {0}; restore the file, or remove it")]
    Bundle(#[from] BundleError),
    /// The stored bundle does not match the pin.
    #[error("the stored bundle: {0}; restore the file, or remove it")]
    Trust(#[from] TrustError),
    /// The stored statement does not verify.
    #[error("the stored statement: {0}; restore the file, or remove it")]
    Statement(#[from] StatementError),
}

impl Trust {
    /// The stored form. It is not secret, but protect it like the fence itself: anyone who can
    /// change it can roll trust back, or forge a bundle that nodes have signed.
    #[must_use]
    pub fn to_json(&self) -> String {
        json!({
            "format": FORMAT,
            "pin": self.pin().to_string(),
            "bundle": self.bundle.as_ref().map(SignedBundle::to_text),
            "statement": self.statement.as_ref().map(|signed| &signed.text),
        })
        .to_string()
    }

    /// Parses the stored form, and verifies its signatures again. Signatures by keys that are only
    /// in the previous bundle are skipped, because that bundle is not stored.
    ///
    /// # Errors
    /// The error's variant names the part that is damaged.
    pub fn from_json(pin: Pin, bytes: &[u8]) -> Result<Self, StoredTrustError> {
        Self::from_json_under(&pin, |stored| *stored == pin, bytes)
    }

    /// Parses the stored form of any pin of the same cluster, and continues under `pins`: see
    /// [`repinned`](Self::repinned).
    ///
    /// # Errors
    /// The error's variant names the part that is damaged.
    pub fn from_json_with_pins(pins: Pins, bytes: &[u8]) -> Result<Self, StoredTrustError> {
        let fits = |stored: &Pin| stored.cluster == pins.cluster();
        Ok(Self::from_json_under(pins.first(), fits, bytes)?.repinned(pins))
    }

    fn from_json_under(
        expected: &Pin,
        fits: impl Fn(&Pin) -> bool,
        bytes: &[u8],
    ) -> Result<Self, StoredTrustError> {
        if bytes.len() > TRUST_BYTES_MAX {
            let len = bytes.len();
            return Err(StoredTrustError::TooLarge { len });
        }
        let map = json::object(bytes).map_err(|error| StoredTrustError::Malformed {
            detail: error.to_string(),
        })?;
        if text(&map, "format")? != FORMAT {
            let detail = json::shown(map.get("format"));
            return Err(StoredTrustError::Malformed { detail });
        }
        let members = ["format", "pin", "bundle", "statement"];
        only_members(&map, "the stored trust", &members)?;
        let found = text(&map, "pin")?;
        let pin = found.parse().ok().filter(fits);
        let pin = pin.ok_or_else(|| StoredTrustError::OtherPin {
            found: json::excerpt(found),
            expected: expected.to_string(),
        })?;
        let mut trust = Self::new(pin);
        if !fields::value(&map, "bundle")?.is_null() {
            let signed = SignedBundle::parse(text(&map, "bundle")?)?;
            trust.check_cluster(signed.bundle())?;
            signed.check_known(&trust.pin().root)?;
            trust.bundle = Some(signed);
        }
        if !fields::value(&map, "statement")?.is_null() {
            let text = text(&map, "statement")?.to_owned();
            let statement = Statement::verify_signature(&text, trust.pin())?;
            trust.statement = Some(SignedStatement { text, statement });
        }
        Ok(trust)
    }
}
