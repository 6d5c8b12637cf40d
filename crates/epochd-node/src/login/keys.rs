//! Parses an issuer's key set (RFC 7517) into the rows that the cluster stores.
//!
//! **Invariant: only an empty list withdraws all keys.** A list without a usable key is an error, so
//! the stored keys stay. Otherwise one malformed answer from an issuer would lock out all workers that
//! log in with its tokens, and their leases would expire.
//!
//! jsonwebtoken's `JwkSet` and `DecodingKey::from_jwk` do not fit. One malformed key can fail their
//! whole set. They refuse padded base64, and repair neither a sign byte nor a short coordinate. And
//! they do not check `use`, `key_ops` or a key's size.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{NotText, decode_text};
use epochd_machine::{BoundedList, IdentityBoundError, IdentityText, IssuerKey, IssuerKeys};
use serde_json::Value;

use crate::login::algorithm::ALGORITHMS;

/// The smallest accepted RSA modulus: 2,048 bits.
const MODULUS_BYTES_MIN: usize = 256;

/// The first byte of a curve point that has both coordinates (SEC 1).
const UNCOMPRESSED_POINT: u8 = 4;

/// Why a key set is refused. Print this error together with its chain of source errors.
#[derive(Debug, thiserror::Error)]
pub enum KeySetError {
    /// The key set is not text.
    #[error(transparent)]
    Encoding(#[from] NotText),
    /// The key set is not JSON, or has no list of keys.
    #[error(r#"it is not a JSON Web Key Set, {{"keys":[…]}}"#)]
    Form(#[source] Option<serde_json::Error>),
    /// None of the set's keys can verify a token.
    #[error(
        "the key set has no signature key of RSA (2,048 bits or more), P-256, P-384, P-521 or Ed25519"
    )]
    NoUsableKey,
    /// The set has more keys than the cluster stores.
    #[error("its keys")]
    TooMany(#[source] IdentityBoundError),
}

/// Parses a key set, and returns its supported signature keys. Other keys are skipped. The result is
/// sorted, so that an issuer that reorders its keys causes no write.
pub fn parse_set(json: &[u8]) -> Result<IssuerKeys, KeySetError> {
    let json = decode_text(json)?;
    let set: Value = serde_json::from_str(&json).map_err(|error| KeySetError::Form(Some(error)))?;
    let listed = set["keys"].as_array().ok_or(KeySetError::Form(None))?;
    let mut keys: Vec<_> = listed.iter().filter_map(parse_key).collect();
    if keys.is_empty() && !listed.is_empty() {
        return Err(KeySetError::NoUsableKey);
    }
    keys.sort();
    keys.dedup();
    IssuerKeys::new(keys).map_err(KeySetError::TooMany)
}

/// Parses one key. Returns `None` if the key is malformed, unsupported, or for another purpose.
fn parse_key(jwk: &Value) -> Option<IssuerKey> {
    if !is_for_verifying(jwk) {
        return None;
    }
    let mut kind = &jwk["crv"];
    let mut exponent = Vec::new();
    let public = match jwk["kty"].as_str()? {
        "RSA" => {
            kind = &jwk["kty"];
            exponent = number(&jwk["e"])?;
            number(&jwk["n"]).filter(|modulus| modulus.len() >= MODULUS_BYTES_MIN)?
        }
        "EC" => curve_point(jwk)?,
        "OKP" => bytes(&jwk["x"])?,
        _ => return None,
    };
    let key = IssuerKey {
        id: optional_text(&jwk["kid"]).ok()?,
        kind: IdentityText::parse(kind.as_str()?).ok()?,
        algorithm: optional_text(&jwk["alg"]).ok()?,
        public: BoundedList::new(public).ok()?,
        exponent: BoundedList::new(exponent).ok()?,
    };
    let is_supported = ALGORITHMS.iter().any(|algorithm| algorithm.fits(&key));
    is_supported.then_some(key)
}

fn is_for_verifying(jwk: &Value) -> bool {
    // SPIFFE's bundles use their own value, `jwt-svid`, for `use`.
    let is_signature_key = matches!(jwk["use"].as_str(), None | Some("sig" | "jwt-svid"));
    let operations = jwk["key_ops"].as_array();
    is_signature_key && operations.is_none_or(|all| all.iter().any(|name| name == "verify"))
}

/// Parses an optional text field. An empty text counts as missing.
fn optional_text(field: &Value) -> Result<Option<IdentityText>, IdentityBoundError> {
    let given = field.as_str().filter(|text| !text.is_empty());
    given.map(IdentityText::parse).transpose()
}

/// Decodes base64url, with or without padding.
fn bytes(field: &Value) -> Option<Vec<u8>> {
    let unpadded = field.as_str()?.trim_end_matches('=');
    URL_SAFE_NO_PAD.decode(unpadded).ok()
}

/// Decodes a big-endian number and drops its leading zeros, because some issuers write a sign byte.
fn number(field: &Value) -> Option<Vec<u8>> {
    let digits = bytes(field)?.into_iter().skip_while(|byte| *byte == 0);
    Some(digits.collect())
}

/// Decodes a curve point, and pads both coordinates to their full width. Some issuers drop leading
/// zeros, although RFC 7518 forbids that.
fn curve_point(jwk: &Value) -> Option<Vec<u8>> {
    let width: usize = match jwk["crv"].as_str()? {
        "P-256" => 32,
        "P-384" => 48,
        "P-521" => 66,
        _ => return None,
    };
    let mut point = vec![UNCOMPRESSED_POINT];
    for coordinate in ["x", "y"] {
        let digits = number(&jwk[coordinate])?;
        let zeros = width.checked_sub(digits.len())?;
        point.extend(std::iter::repeat_n(0, zeros));
        point.extend(digits);
    }
    Some(point)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn leading_zeros_of_a_coordinate_do_not_change_the_key() {
        for (curve, width) in [("P-256", 32), ("P-384", 48), ("P-521", 66)] {
            let public = |lead: &[u8]| {
                let text = URL_SAFE_NO_PAD.encode([lead, &vec![7; width - 1]].concat());
                let key = parse_key(&json!({"kty": "EC", "crv": curve, "x": text, "y": text}));
                key.map(|key| key.public.to_vec())
            };
            assert_eq!(public(&[0]).unwrap().len(), 1 + 2 * width);
            assert_eq!(public(&[]), public(&[0]));
            assert_eq!(public(&[0, 0]), public(&[0]));
            assert_eq!(public(&[1, 0]), None);
        }
    }
}
