//! The dates and the unique id of a certificate or of an operator's statement.

use crate::fields::{FieldError, number, text};
use crate::json::JsonObject;

/// Longest `jti`, in bytes.
pub const JTI_BYTES_MAX: usize = 64;

/// A certificate's validity period and unique id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Validity {
    /// `iat`: seconds since 1970, below 2^53.
    pub issued_at_s: u64,
    /// `exp`: seconds since 1970, above `issued_at_s`, below 2^53.
    pub expires_at_s: u64,
    /// `jti`: 1 to [`JTI_BYTES_MAX`] bytes, unique for each certificate issued.
    pub jti: String,
}

impl Validity {
    /// Reads `iat`, `exp` and `jti`. The caller checks their bounds.
    pub(crate) fn read(map: &JsonObject) -> Result<Self, FieldError> {
        Ok(Self {
            issued_at_s: number(map, "iat")?,
            expires_at_s: number(map, "exp")?,
            jti: text(map, "jti")?.to_owned(),
        })
    }
}
