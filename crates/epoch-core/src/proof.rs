//! Proof of possession (DPoP, RFC 9449): the caller proves that it has the holder's private key.
//!
//! If a certificate names a key (`cnf`), it is useless to anyone who intercepts it. Each request
//! carries a single-use JWT that the holder's key has signed for this method, URL and certificate.

mod replay;

use std::sync::Mutex;

use jsonwebtoken::Algorithm;
use serde_json::Value;

use self::replay::ReplayCache;
use crate::certificate::Certificate;
use crate::encoding::{encode, sha256};
use crate::fields::{FieldError, number, object, text};
use crate::json::{self, JsonObject};
use crate::jws::{self, JwsError};
use crate::sync::lock;
use crate::thumbprint::{HolderJwk, HolderJwkError, Thumbprint};

/// The `typ` of a proof's header.
pub(crate) const PROOF_TYPE: &str = "dpop+jwt";
/// Longest proof, in bytes; a longer one is refused before it is parsed.
pub const PROOF_BYTES_MAX: usize = 4 * 1024;
/// Longest `jti` of a proof, in bytes.
const PROOF_JTI_BYTES_MAX: usize = 128;
/// The default limit on the difference between a proof's time and the verifier's, in milliseconds.
pub const PROOF_WINDOW_MS_DEFAULT: u64 = 60_000;
/// The default capacity of the replay cache. An entry takes about 200 bytes, and stays for at most
/// twice the window.
pub const PROOFS_REMEMBERED_DEFAULT: usize = 65_536;

/// The request that a proof must match.
#[derive(Debug, Clone, Copy)]
pub struct Presented<'a> {
    /// The certificate, verified.
    pub certificate: &'a Certificate,
    /// The certificate's token, exactly as it arrived.
    pub text: &'a str,
    /// The request's method.
    pub method: &'a str,
    /// The request's URL as the client wrote it: scheme, host and path. A query is ignored.
    pub url: &'a str,
}

/// What a verifier must remember of a proof to refuse its replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UsedProof {
    /// Identifies the proof.
    pub hash: [u8; 32],
    /// When the proof becomes too old anyway, in milliseconds since 1970.
    pub until_ms: u64,
}

/// Verifies proofs, and refuses replays.
#[derive(Debug)]
pub struct ProofVerifier {
    window_ms: u64,
    remembered_max: usize,
    replays: Mutex<ReplayCache>,
}

impl Default for ProofVerifier {
    fn default() -> Self {
        Self::new(PROOF_WINDOW_MS_DEFAULT, PROOFS_REMEMBERED_DEFAULT)
    }
}

impl ProofVerifier {
    /// Creates a verifier that accepts proofs dated up to `window_ms` milliseconds before or after
    /// now. Its replay cache holds `remembered` proofs.
    #[must_use]
    pub fn new(window_ms: u64, remembered: usize) -> Self {
        Self {
            window_ms,
            remembered_max: remembered,
            replays: Mutex::default(),
        }
    }

    /// Checks that `proof` is signed by the key that the certificate names, matches this request,
    /// is dated close to `now_ms` (milliseconds since 1970), and has not been used before.
    ///
    /// # Errors
    /// The error's variant names the check that failed. While the replay cache is full, valid
    /// proofs are refused too.
    pub fn verify(
        &self,
        proof: &str,
        presented: Presented<'_>,
        now_ms: u64,
    ) -> Result<(), ProofError> {
        let used = self.check(proof, presented, now_ms)?;
        let mut replays = lock(&self.replays);
        replays.add(used.hash, used.until_ms, now_ms, self.remembered_max)
    }

    /// Like [`verify`](Self::verify), but the caller must refuse replays. This is for processes that
    /// keep used proofs in a shared store.
    ///
    /// # Errors
    /// The error's variant names the check that failed.
    pub fn check(
        &self,
        proof: &str,
        presented: Presented<'_>,
        now_ms: u64,
    ) -> Result<UsedProof, ProofError> {
        let confirmation = presented.certificate.claims().confirmation();
        let expected = confirmation.ok_or(ProofError::NotBound)?;
        if proof.len() > PROOF_BYTES_MAX {
            return Err(ProofError::TooLarge { len: proof.len() });
        }
        let (signed, signature) = proof.rsplit_once('.').ok_or(JwsError::NotCompact)?;
        let (header, payload) = signed.split_once('.').ok_or(JwsError::NotCompact)?;
        let key = signer(header)?;
        let found = key.thumbprint;
        if found != expected {
            return Err(ProofError::OtherKey { found, expected });
        }
        if !jws::check(&key.key, key.algorithm, signed, signature)? {
            return Err(ProofError::Signature);
        }
        let payload = jws::decode(payload)?;
        let claims = json::object(&payload).map_err(|error| ProofError::Malformed {
            detail: error.to_string(),
        })?;
        let issued_at_s = self.check_claims(&claims, presented, now_ms)?;
        let jti = text(&claims, "jti")?;
        // Thumbprints have a fixed length, so the concatenation is unambiguous.
        let hash = sha256(format!("{found}{jti}"));
        let until_ms = issued_at_s
            .saturating_mul(1_000)
            .saturating_add(self.window_ms);
        Ok(UsedProof { hash, until_ms })
    }

    /// Checks every claim, but not for a replay. Returns `iat`, in seconds since 1970.
    fn check_claims(
        &self,
        claims: &JsonObject,
        presented: Presented<'_>,
        now_ms: u64,
    ) -> Result<u64, ProofError> {
        let len = text(claims, "jti")?.len();
        if !(1..=PROOF_JTI_BYTES_MAX).contains(&len) {
            return Err(ProofError::JtiLength { len });
        }
        let method = text(claims, "htm")?;
        if method != presented.method {
            return Err(ProofError::Method {
                found: json::excerpt(method),
                expected: presented.method.to_owned(),
            });
        }
        let url = text(claims, "htu")?;
        let target = target(presented.url);
        if target.is_none() || target != self::target(url) {
            return Err(ProofError::Url {
                found: json::excerpt(url),
                expected: json::excerpt(presented.url),
            });
        }
        if text(claims, "ath")? != certificate_hash(presented.text) {
            return Err(ProofError::OtherCertificate);
        }
        let issued_at_s = number(claims, "iat")?;
        let window_ms = self.window_ms;
        if issued_at_s.saturating_mul(1_000).abs_diff(now_ms) > window_ms {
            return Err(ProofError::OutOfWindow {
                issued_at_s,
                now_ms,
                window_ms,
            });
        }
        Ok(issued_at_s)
    }
}

/// Validates a proof's header, and returns the key in it.
fn signer(encoded: &str) -> Result<HolderJwk, ProofError> {
    let header = jws::parse_header(&jws::decode(encoded)?, &["typ", "alg", "jwk"])?;
    jws::check_type(&header, PROOF_TYPE)?;
    let key = HolderJwk::read(object(&header, "jwk")?)?;
    let expected = if key.algorithm == Algorithm::ES256 {
        "ES256"
    } else {
        "EdDSA"
    };
    let alg = header.get("alg");
    if alg.and_then(Value::as_str) != Some(expected) {
        let alg = json::shown(alg);
        return Err(ProofError::Algorithm { alg, expected });
    }
    Ok(key)
}

/// A proof's `ath` claim: the SHA-256 of the certificate's token, in base64url.
pub(crate) fn certificate_hash(text: &str) -> String {
    encode(sha256(text))
}

/// The URL without its query and fragment.
pub(crate) fn without_query(url: &str) -> &str {
    url.split(['?', '#']).next().unwrap_or(url)
}

/// Returns a URL's scheme, authority and path, normalized for comparison: scheme and host in lower
/// case, no default port, and `/` for an empty path. Escapes in the path are not decoded. `None`
/// unless the URL is HTTP or HTTPS, has a host, and has no user.
fn target(url: &str) -> Option<(String, String, &str)> {
    let (scheme, rest) = without_query(url).split_once("://")?;
    let at = rest.find('/').unwrap_or(rest.len());
    let (authority, path) = rest.split_at_checked(at)?;
    let scheme = scheme.to_ascii_lowercase();
    let authority = authority.to_ascii_lowercase();
    let default_port = match scheme.as_str() {
        "https" => ":443",
        "http" => ":80",
        _ => return None,
    };
    let authority = authority.trim_suffix(default_port);
    if authority.is_empty() || authority.contains('@') {
        return None;
    }
    let path = if path.is_empty() { "/" } else { path };
    Some((scheme, authority.to_owned(), path))
}

/// Why a proof of possession is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    /// The certificate is not bound to a holder's key.
    #[error("the certificate is bound to no key; open the session with one")]
    NotBound,
    /// The proof exceeds [`PROOF_BYTES_MAX`].
    #[error("the proof has {len} bytes; at most {PROOF_BYTES_MAX} are accepted")]
    TooLarge {
        /// The actual length, in bytes.
        len: usize,
    },
    /// The proof is not a compact JWT, or a header member is wrong.
    #[error("the proof: {0}")]
    Jws(#[from] JwsError),
    /// The algorithm does not match the key.
    #[error("the proof's alg is {alg}; it must be {expected:?}, to match its key")]
    Algorithm {
        /// The actual value as JSON, cut to 64 characters.
        alg: String,
        /// The key's algorithm.
        expected: &'static str,
    },
    /// The header's `jwk` is not a supported public key.
    #[error("the proof's jwk: {0}")]
    Jwk(#[from] HolderJwkError),
    /// The proof's key is not the one that the certificate names.
    #[error(
        "the proof is by the key {found}, the certificate is bound to {expected}; use that key"
    )]
    OtherKey {
        /// The proof's key.
        found: Thumbprint,
        /// The key that the certificate names.
        expected: Thumbprint,
    },
    /// The signature does not match the key and the signed bytes.
    #[error("the proof's signature does not verify; sign it with the key in its jwk")]
    Signature,
    /// The claims are not strict JSON.
    #[error("the proof's claims are not a strict JSON object: {detail}")]
    Malformed {
        /// A description of the defect.
        detail: String,
    },
    /// A claim is missing or malformed.
    #[error("the proof: {0}")]
    Field(#[from] FieldError),
    /// `jti` is empty or too long.
    #[error("the proof's jti has {len} bytes; give it 1 to {PROOF_JTI_BYTES_MAX}")]
    JtiLength {
        /// The actual length, in bytes.
        len: usize,
    },
    /// The proof is for another method.
    #[error("the proof is for the method {found:?}, not {expected:?}; make one for this request")]
    Method {
        /// The input, cut to 64 characters.
        found: String,
        /// The request's method.
        expected: String,
    },
    /// The proof is for another URL.
    #[error("the proof is for {found:?}, not {expected:?}; make one for this request")]
    Url {
        /// The input, cut to 64 characters.
        found: String,
        /// The request's URL, cut to 64 characters.
        expected: String,
    },
    /// The proof is for another certificate.
    #[error("the proof is for another certificate (ath); make one for this request")]
    OtherCertificate,
    /// The proof is too old, or dated in the future.
    #[error(
        "the proof is of {issued_at_s} s, now is {now_ms} ms; it must be within {window_ms} ms: \
         make a fresh one, and check the clocks"
    )]
    OutOfWindow {
        /// `iat`, in seconds.
        issued_at_s: u64,
        /// The verifier's time, in milliseconds.
        now_ms: u64,
        /// The allowed difference, in milliseconds.
        window_ms: u64,
    },
    /// The proof has been used before.
    #[error("the proof was used before; make a fresh one, with a new jti, for every request")]
    Replayed,
    /// The replay cache is full, so a replay of this proof could not be detected.
    #[error("{entries} proofs fill the replay cache; try again within a minute")]
    ReplayCacheFull {
        /// How many proofs the cache holds.
        entries: usize,
    },
}

#[cfg(test)]
mod tests;
