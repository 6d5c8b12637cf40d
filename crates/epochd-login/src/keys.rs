//! An issuer's key set (RFC 7517), and the signature algorithms that each kind of key may verify.

use anyhow::Context as _;
use aws_lc_rs::signature as aws;
use aws_lc_rs::signature::{RsaParameters, VerificationAlgorithm};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_machine::{BoundedList, IdentityText, IssuerKey, IssuerKeys};
use serde_json::Value;

use self::SignatureCheck::{Curve, Rsa};

/// 2,048 bits.
const MODULUS_BYTES_MIN: usize = 256;

/// A value of `alg`, and its check.
pub(crate) struct JwsAlgorithm(&'static str, SignatureCheck);

enum SignatureCheck {
    Rsa(&'static RsaParameters),
    Curve(&'static str, &'static dyn VerificationAlgorithm),
}

/// Neither `none` nor an HMAC is here: anyone could make those from a public key.
pub(crate) static ALGORITHMS: [JwsAlgorithm; 11] = [
    JwsAlgorithm("RS256", Rsa(&aws::RSA_PKCS1_2048_8192_SHA256)),
    JwsAlgorithm("RS384", Rsa(&aws::RSA_PKCS1_2048_8192_SHA384)),
    JwsAlgorithm("RS512", Rsa(&aws::RSA_PKCS1_2048_8192_SHA512)),
    JwsAlgorithm("PS256", Rsa(&aws::RSA_PSS_2048_8192_SHA256)),
    JwsAlgorithm("PS384", Rsa(&aws::RSA_PSS_2048_8192_SHA384)),
    JwsAlgorithm("PS512", Rsa(&aws::RSA_PSS_2048_8192_SHA512)),
    JwsAlgorithm("ES256", Curve("P-256", &aws::ECDSA_P256_SHA256_FIXED)),
    JwsAlgorithm("ES384", Curve("P-384", &aws::ECDSA_P384_SHA384_FIXED)),
    JwsAlgorithm("ES512", Curve("P-521", &aws::ECDSA_P521_SHA512_FIXED)),
    JwsAlgorithm("EdDSA", Curve("Ed25519", &aws::ED25519)),
    JwsAlgorithm("Ed25519", Curve("Ed25519", &aws::ED25519)),
];

impl JwsAlgorithm {
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        ALGORITHMS.iter().find(|algorithm| algorithm.0 == name)
    }

    pub(crate) fn fits(&self, key: &IssuerKey) -> bool {
        let kind = match self.1 {
            Rsa(_) => "RSA",
            Curve(curve, _) => curve,
        };
        let only = key.algorithm.as_ref();
        key.kind.as_str() == kind && only.is_none_or(|only| only.as_str() == self.0)
    }

    pub(crate) fn verifies(&self, key: &IssuerKey, signed: &[u8], signature: &[u8]) -> bool {
        let (public, e) = (&*key.public, &*key.exponent);
        let verify = || match self.1 {
            Rsa(padding) => {
                aws::RsaPublicKeyComponents { n: public, e }.verify(padding, signed, signature)
            }
            Curve(_, curve) => aws::UnparsedPublicKey::new(curve, public).verify(signed, signature),
        };
        self.fits(key) && verify().is_ok()
    }
}

/// The message for a key set without a usable key.
pub const NO_KEYS: &str =
    "the key set has no signature key of RSA (2,048 bits or more), P-256, P-384, P-521 or Ed25519";

/// The supported signature keys of a set, in an order of their own. Other keys are skipped.
pub fn parse_set(json: &[u8]) -> anyhow::Result<IssuerKeys> {
    const FORM: &str = r#"it is not a JSON Web Key Set, {"keys":[…]}"#;
    let set: Value = serde_json::from_slice(&epoch_core::to_utf8(json)?).context(FORM)?;
    let listed = set["keys"].as_array().context(FORM)?;
    let mut keys = Vec::from_iter(listed.iter().filter_map(parse_key));
    // Only an empty list withdraws all keys. A damaged one must not end every lease.
    anyhow::ensure!(listed.is_empty() || !keys.is_empty(), NO_KEYS);
    keys.sort();
    keys.dedup();
    IssuerKeys::new(keys).context("its keys")
}

fn parse_key(jwk: &Value) -> Option<IssuerKey> {
    let operations = jwk["key_ops"].as_array();
    // SPIFFE's bundles have a `use` of their own.
    let verifies = matches!(jwk["use"].as_str(), None | Some("sig" | "jwt-svid"))
        && operations.is_none_or(|all| all.iter().any(|it| it == "verify"));
    let text = |name: &str| {
        let given = jwk[name].as_str().filter(|text| !text.is_empty());
        given.map(IdentityText::parse).transpose().ok()
    };
    let bytes = |name: &str| {
        URL_SAFE_NO_PAD
            .decode(jwk[name].as_str()?.trim_end_matches('='))
            .ok()
    };
    // Some issuers write a sign byte.
    let number = |name| {
        Some(Vec::from_iter(
            bytes(name)?.into_iter().skip_while(|it| *it == 0),
        ))
    };
    // Others drop a coordinate's leading zeros, although RFC 7518 forbids that.
    let coordinate = |name| {
        let width: usize = match jwk["crv"].as_str()? {
            "P-256" => 32,
            "P-384" => 48,
            "P-521" => 66,
            _ => return None,
        };
        let digits = number(name)?;
        Some([vec![0; width.checked_sub(digits.len())?], digits].concat())
    };
    let (kind, public, exponent) = match jwk["kty"].as_str()? {
        "RSA" => (
            "kty",
            number("n").filter(|n| n.len() >= MODULUS_BYTES_MIN)?,
            number("e")?,
        ),
        "EC" => (
            "crv",
            [vec![4], coordinate("x")?, coordinate("y")?].concat(),
            Vec::new(),
        ),
        "OKP" => ("crv", bytes("x")?, Vec::new()),
        _ => return None,
    };
    let key = IssuerKey {
        id: text("kid")?,
        kind: text(kind)??,
        algorithm: text("alg")?,
        public: BoundedList::new(public).ok()?,
        exponent: BoundedList::new(exponent).ok()?,
    };
    (verifies && ALGORITHMS.iter().any(|it| it.fits(&key))).then_some(key)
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
