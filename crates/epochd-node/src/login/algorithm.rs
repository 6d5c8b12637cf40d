//! The signature algorithms of outside JWTs, and the kind of key that each needs.
//!
//! **Invariant: a key verifies only algorithms of its own kind,** and only a single algorithm if
//! its issuer names one. Whoever sends a token chooses its `alg`. With `none`, or an HMAC whose
//! secret is the public key, anyone could make a valid signature (RFC 8725, 2.1).

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use epochd_machine::IssuerKey;
use jsonwebtoken::crypto::aws_lc::DEFAULT_PROVIDER;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};

use self::SignatureCheck::{Library, P521};

/// An accepted value of `alg`.
pub(crate) struct JwsAlgorithm {
    name: &'static str,
    /// The kind of key that the algorithm needs, named as in [`IssuerKey::kind`].
    key_kind: &'static str,
    check: SignatureCheck,
}

enum SignatureCheck {
    /// The signature is checked by the jsonwebtoken crate.
    Library(Algorithm),
    /// jsonwebtoken 12 lacks ES512, so this calls its backend, aws-lc, directly.
    P521,
}

pub(crate) static ALGORITHMS: [JwsAlgorithm; 11] = [
    JwsAlgorithm::new("RS256", "RSA", Library(Algorithm::RS256)),
    JwsAlgorithm::new("RS384", "RSA", Library(Algorithm::RS384)),
    JwsAlgorithm::new("RS512", "RSA", Library(Algorithm::RS512)),
    JwsAlgorithm::new("PS256", "RSA", Library(Algorithm::PS256)),
    JwsAlgorithm::new("PS384", "RSA", Library(Algorithm::PS384)),
    JwsAlgorithm::new("PS512", "RSA", Library(Algorithm::PS512)),
    JwsAlgorithm::new("ES256", "P-256", Library(Algorithm::ES256)),
    JwsAlgorithm::new("ES384", "P-384", Library(Algorithm::ES384)),
    JwsAlgorithm::new("ES512", "P-521", P521),
    JwsAlgorithm::new("EdDSA", "Ed25519", Library(Algorithm::EdDSA)),
    JwsAlgorithm::new("Ed25519", "Ed25519", Library(Algorithm::EdDSA)),
];

impl JwsAlgorithm {
    const fn new(name: &'static str, key_kind: &'static str, check: SignatureCheck) -> Self {
        Self {
            name,
            key_kind,
            check,
        }
    }

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        ALGORITHMS.iter().find(|algorithm| algorithm.name == name)
    }

    /// Whether `key` may be used with this algorithm.
    pub(crate) fn fits(&self, key: &IssuerKey) -> bool {
        let only = key.algorithm.as_ref();
        key.kind.as_str() == self.key_kind && only.is_none_or(|only| only.as_str() == self.name)
    }

    /// Whether `signature` is `key`'s signature of `signed`, by this algorithm.
    pub(crate) fn verifies(&self, key: &IssuerKey, signed: &[u8], signature: &[u8]) -> bool {
        if !self.fits(key) {
            return false;
        }
        match self.check {
            Library(algorithm) => library_verifies(algorithm, key, signed, signature),
            P521 => {
                let key = UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, &*key.public);
                key.verify(signed, signature).is_ok()
            }
        }
    }
}

fn library_verifies(
    algorithm: Algorithm,
    key: &IssuerKey,
    signed: &[u8],
    signature: &[u8],
) -> bool {
    let key = match algorithm.family() {
        AlgorithmFamily::Rsa => DecodingKey::from_rsa_raw_components(&key.public, &key.exponent),
        // Despite their names, these two constructors take the bare public key.
        AlgorithmFamily::Ec => DecodingKey::from_ec_der(&key.public),
        AlgorithmFamily::Ed => DecodingKey::from_ed_der(&key.public),
        AlgorithmFamily::Hmac => return false,
    };
    // Name the backend explicitly, because `crypto::verify` can panic if a dependency enables a
    // second backend.
    let Ok(verifier) = (DEFAULT_PROVIDER.verifier_factory)(&algorithm, &key) else {
        return false;
    };
    verifier.verify(signed, &signature.to_vec()).is_ok()
}
