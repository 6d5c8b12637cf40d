//! Parses an outside JWT (RFC 7519), chooses the keys to verify it with, and checks its lifetime.
//!
//! **Invariant: only a stored key of the token's own issuer can verify it.** Keys and addresses in
//! the header (`jwk`, `jku`, `x5c`, `x5u`) are never read, or a forger could bring its own key.
//!
//! # Why not `jsonwebtoken::decode`
//!
//! That library checks the signature (`algorithm.rs`). The rest of it, in version 12, would change
//! which tokens log in:
//!
//! - Its `Header` cannot be parsed if `alg` is `ES512` or `Ed25519`, which are accepted here. For
//!   the same reason, a refusal could not quote an unknown `alg` from it.
//! - It accepts `"crit": ["b64"]`, and does not check `typ`.
//! - Its `Validation` reads the host's clock, once. A node uses the cluster's time, and checks a
//!   cached token again at each use.
//! - It ignores `iat`, rounds times to seconds, and does not say how early or late a token is.
//! - It needs the key first, but the key depends on the claim `iss`. Its `insecure_decode_claims`
//!   could read that, but takes any number of parts before the claims, and does not return the
//!   signed text or the signature.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epochd_machine::{IdentityText, IdentityView};
use serde_json::Value;

use crate::login::algorithm::JwsAlgorithm;
use crate::login::claims::shown;
use crate::login::refusal::LoginRefusal::Malformed;
use crate::login::refusal::{JwtDefect, LoginRefusal};

/// How far an issuer's clock may be ahead. The allowance is large, because a token is used as soon
/// as it is issued.
const EARLY_MS_MAX: u64 = 60_000;
/// How long after its expiry a token is still accepted, in case the issuer's clock is behind.
/// Tokens are replaced long before they expire, so this can be short.
const LATE_MS_MAX: u64 = 5_000;
/// The most keys that are tried for a token without a key id. This bounds what an unauthenticated
/// request can cost.
const KEYS_TRIED_MAX: usize = 8;
/// How many bytes of a signature are used to tell one token from another.
const SIGNATURE_ID_BYTES: usize = 16;

/// A token whose signature has not been checked.
pub(crate) struct Jwt<'a> {
    algorithm: &'static JwsAlgorithm,
    header: Value,
    pub(crate) claims: Value,
    /// The header and the claims as they were sent, which the signature covers.
    signed: &'a str,
    signature: Vec<u8>,
}

/// When a token is valid, in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub struct TokenLifetime {
    begins_ms: u64,
    /// When the token expires, in milliseconds since 1970.
    pub expires_ms: u64,
}

impl<'a> Jwt<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, LoginRefusal> {
        let (signed, signature) = text.rsplit_once('.').ok_or(Malformed(JwtDefect::Parts))?;
        let (header, claims) = signed.split_once('.').ok_or(Malformed(JwtDefect::Parts))?;
        let header = object(header).ok_or(Malformed(JwtDefect::Header))?;
        check_type(&header["typ"])?;
        if header.get("crit").is_some() {
            return Err(Malformed(JwtDefect::CriticalExtension));
        }
        let Some(algorithm) = header["alg"].as_str().and_then(JwsAlgorithm::named) else {
            return Err(LoginRefusal::Algorithm(shown(&header["alg"])));
        };
        let claims = object(claims).ok_or(Malformed(JwtDefect::Claims))?;
        let Ok(signature) = URL_SAFE_NO_PAD.decode(signature) else {
            return Err(Malformed(JwtDefect::Signature));
        };
        Ok(Self {
            algorithm,
            header,
            claims,
            signed,
            signature,
        })
    }

    /// Checks the signature, and returns the issuer that made it.
    pub(crate) fn verify(&self, known: &IdentityView) -> Result<IdentityText, LoginRefusal> {
        let named = &self.claims["iss"];
        let id = &self.header["kid"];
        let issuer = named
            .as_str()
            .and_then(|name| IdentityText::parse(name).ok());
        let issuer = issuer.filter(|issuer| known.issuer(issuer).is_some());
        let issuer = issuer.ok_or_else(|| LoginRefusal::Issuer(shown(named)))?;
        let key_id = id.as_str().filter(|id| !id.is_empty());
        let keys = known.keys(&issuer).filter(|key| match (&key.id, key_id) {
            (Some(own), Some(id)) => own.as_str() == id,
            _ => self.algorithm.fits(key),
        });
        let keys: Vec<_> = keys.take(KEYS_TRIED_MAX).collect();
        let signed = self.signed.as_bytes();
        let signature = &self.signature;
        if keys
            .iter()
            .any(|key| self.algorithm.verifies(key, signed, signature))
        {
            Ok(issuer)
        } else if keys.is_empty() && key_id.is_some() {
            Err(LoginRefusal::UnknownKey {
                issuer,
                id: shown(id),
            })
        } else {
            let id = URL_SAFE_NO_PAD.encode(&signature[..signature.len().min(SIGNATURE_ID_BYTES)]);
            Err(LoginRefusal::Signature { issuer, id })
        }
    }

    /// Returns the token's lifetime: from the later of `nbf` and `iat`, until `exp`.
    pub(crate) fn lifetime(&self) -> Result<TokenLifetime, LoginRefusal> {
        let not_before_ms = self.time_ms("nbf")?;
        let issued_ms = self.time_ms("iat")?;
        let expires_ms = self.time_ms("exp")?;
        Ok(TokenLifetime {
            begins_ms: not_before_ms.max(issued_ms).unwrap_or(0),
            expires_ms: expires_ms.ok_or(Malformed(JwtDefect::NoExpiry))?,
        })
    }

    /// Returns a time claim in milliseconds, or `None` if the token lacks this claim.
    fn time_ms(&self, claim: &str) -> Result<Option<u64>, LoginRefusal> {
        let Some(seconds) = self.claims.get(claim) else {
            return Ok(None);
        };
        to_ms(seconds).map(Some).ok_or(Malformed(JwtDefect::Time))
    }
}

impl TokenLifetime {
    pub(crate) fn check(self, now_ms: u64) -> Result<(), LoginRefusal> {
        let late_ms = now_ms.saturating_sub(self.expires_ms);
        let early_ms = self.begins_ms.saturating_sub(now_ms);
        if late_ms >= LATE_MS_MAX {
            Err(LoginRefusal::Expired(late_ms / 1_000))
        } else if early_ms > EARLY_MS_MAX {
            Err(LoginRefusal::Early(early_ms / 1_000))
        } else {
            Ok(())
        }
    }
}

fn to_ms(seconds: &Value) -> Option<u64> {
    let time = Duration::try_from_secs_f64(seconds.as_f64()?).ok()?;
    time.as_millis().try_into().ok()
}

fn object(part: &str) -> Option<Value> {
    let json = URL_SAFE_NO_PAD.decode(part).ok()?;
    serde_json::from_slice(&json).ok().filter(Value::is_object)
}

/// Checks the header's `typ`, so that a text that was signed for another purpose cannot log anyone
/// in (RFC 8725, 3.11).
fn check_type(typ: &Value) -> Result<(), LoginRefusal> {
    let name = typ.as_str().unwrap_or_default().to_ascii_lowercase();
    match name.trim_start_matches("application/") {
        "jwt" | "at+jwt" | "jose" => Ok(()),
        "epoch+jwt" => Err(LoginRefusal::Certificate),
        _ if typ.is_null() => Ok(()),
        _ => Err(LoginRefusal::Type(shown(typ))),
    }
}
