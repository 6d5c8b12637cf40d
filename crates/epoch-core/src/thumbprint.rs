//! A holder's public key and its thumbprint.

use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

use crate::encoding::{BYTES32_FORM, digest, encode, sha256};
use crate::fields::{FieldError, bytes32};
use crate::id::IdError;
use crate::json::{self, JsonObject};
use crate::keys::KeyId;

/// Longest JWK of a holder, in bytes; a longer one is refused before it is parsed.
const HOLDER_JWK_BYTES_MAX: usize = 2 * 1024;
/// The members that only private and symmetric keys have: RFC 7518, section 6, and RFC 8037.
const PRIVATE_MEMBERS: [&str; 8] = ["d", "k", "p", "q", "dp", "dq", "qi", "oth"];

digest!(
    /// The SHA-256 thumbprint (RFC 7638) of a holder's public key (`jkt`), shown as base64url.
    Thumbprint([u8; 32]),
    IdError,
    |text| IdError::malformed("thumbprint", text, BYTES32_FORM)
);

impl Thumbprint {
    /// The thumbprint of a public JWK: Ed25519, or EC on P-256.
    ///
    /// # Errors
    /// The document is not such a key, or contains a private key.
    pub fn of_jwk(document: &[u8]) -> Result<Self, HolderJwkError> {
        if document.len() > HOLDER_JWK_BYTES_MAX {
            let len = document.len();
            return Err(HolderJwkError::TooLarge { len });
        }
        let jwk = json::object(document).map_err(|error| HolderJwkError::Malformed {
            detail: error.to_string(),
        })?;
        HolderJwk::read(&jwk).map(|jwk| jwk.thumbprint)
    }
}

/// Why a JWK is not a holder's public key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HolderJwkError {
    /// The input exceeds the size limit.
    #[error("the key has {len} bytes; at most {HOLDER_JWK_BYTES_MAX} are accepted")]
    TooLarge {
        /// The actual length, in bytes.
        len: usize,
    },
    /// The input is not strict JSON.
    #[error("the key is not a strict JSON object: {detail}; give a JWK")]
    Malformed {
        /// A description of the defect.
        detail: String,
    },
    /// The JWK contains a private key.
    #[error("the key has the private member {name:?}; replace that key, and give its public half")]
    Private {
        /// Which member.
        name: &'static str,
    },
    /// The key's type or curve is not supported.
    #[error("the key has kty {kty}, crv {crv}; use OKP with Ed25519, or EC with P-256")]
    Kind {
        /// The actual value as JSON, cut to 64 characters.
        kty: String,
        /// The actual value as JSON, cut to 64 characters.
        crv: String,
    },
    /// A member is missing, malformed or unknown.
    #[error("the key: {0}")]
    Field(#[from] FieldError),
}

/// A holder's public key.
#[derive(Debug)]
pub(crate) struct HolderJwk {
    pub(crate) thumbprint: Thumbprint,
    pub(crate) algorithm: Algorithm,
    pub(crate) key: DecodingKey,
}

impl HolderJwk {
    /// Reads a JWK. Members that restrict the key's use are ignored, because it only ever verifies
    /// proofs.
    pub(crate) fn read(jwk: &JsonObject) -> Result<Self, HolderJwkError> {
        let private = |name: &&&str| jwk.contains_key(**name);
        if let Some(name) = PRIVATE_MEMBERS.iter().find(private) {
            return Err(HolderJwkError::Private { name });
        }
        let member = |name| jwk.get(name).and_then(Value::as_str);
        match (member("kty"), member("crv")) {
            (Some("OKP"), Some("Ed25519")) => {
                let x = bytes32(jwk, "x")?;
                Ok(Self {
                    thumbprint: Thumbprint(*KeyId::of(&x).as_bytes()),
                    algorithm: Algorithm::EdDSA,
                    key: DecodingKey::from_ed_der(&x),
                })
            }
            (Some("EC"), Some("P-256")) => {
                let x = bytes32(jwk, "x")?;
                let y = bytes32(jwk, "y")?;
                // An uncompressed point: SEC 1, section 2.3.3.
                let point = [&[4][..], &x, &y].concat();
                // The required members in lexicographic order, without spaces: RFC 7638.
                let x = encode(x);
                let y = encode(y);
                let form = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
                Ok(Self {
                    thumbprint: Thumbprint(sha256(form)),
                    algorithm: Algorithm::ES256,
                    key: DecodingKey::from_ec_der(&point),
                })
            }
            _ => Err(HolderJwkError::Kind {
                kty: json::shown(jwk.get("kty")),
                crv: json::shown(jwk.get("crv")),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;

    /// The example key of RFC 8037, appendix A.3.
    const ED25519: &str = r#"{"kty": "OKP", "crv": "Ed25519",
        "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}"#;
    /// The example key of RFC 9449, section 4.1. Section 6.1 has its thumbprint.
    const P256: &str = r#"{"kty": "EC", "crv": "P-256", "use": "sig",
        "x": "l8tFrhx-34tV3hRICRDY9zCkDlpBhF42UQUfWVAWBFs",
        "y": "9VE4jf_Ok_o64zbTTlcuNJajHmt6v9TDVrU0CdvGRDA"}"#;

    fn of(jwk: &str) -> Result<Thumbprint, HolderJwkError> {
        Thumbprint::of_jwk(jwk.as_bytes())
    }

    /// An Ed25519 thumbprint is computed by [`KeyId::of`], so this covers key ids too.
    #[test]
    fn thumbprints_match_the_rfcs_and_have_one_spelling() {
        for (jwk, text) in [
            (ED25519, "kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k"),
            (P256, "0ZcOCORZNYy-DWpqq30jZyJGHTN0d2HglBV3uiguA4I"),
        ] {
            assert_eq!(of(jwk).unwrap().to_string(), text);
            assert_eq!(text.parse(), Ok(of(jwk).unwrap()));
            for bad in ["", "AA", &format!("{text}=")] {
                assert!(bad.parse::<Thumbprint>().is_err(), "{bad}");
            }
        }
    }

    #[test]
    fn private_unsupported_and_malformed_keys_are_refused() {
        for name in PRIVATE_MEMBERS {
            let refused = of(&with(P256, name, "AA"));
            assert_eq!(refused, Err(HolderJwkError::Private { name }));
        }
        for bad in each(r#"["RSA", "P-384", "secp256k1", 1, null]"#) {
            let with = |name| of(&with(P256, name, bad.clone()));
            assert_err!(with("kty"), HolderJwkError::Kind { .. });
            assert_err!(with("crv"), HolderJwkError::Kind { .. });
            assert_err!(with("x"), HolderJwkError::Field(_));
            assert_err!(with("y"), HolderJwkError::Field(_));
        }
        let twice = r#"{"kty":"EC","kty":"EC"}"#;
        assert_err!(of(twice), HolderJwkError::Malformed { .. });
        let long = " ".repeat(HOLDER_JWK_BYTES_MAX + 1);
        assert_err!(of(&long), HolderJwkError::TooLarge { .. });
    }
}
