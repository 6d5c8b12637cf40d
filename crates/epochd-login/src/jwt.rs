//! The form of an outside JWT (RFC 7519). Keys and addresses in its header are never read.

use std::borrow::Cow;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_machine::{IdentityText, IdentityView};
use serde_json::Value;

use crate::keys::JwsAlgorithm;
use crate::refusal::{LoginRefusal, shown};

/// How far an issuer's clock may be ahead. A token is used as soon as it is made.
const EARLY_MS_MAX: u64 = 60_000;
/// How far it may be behind. Tokens are replaced long before their end, so this can be short.
const LATE_MS_MAX: u64 = 5_000;
/// Keys tried for a token without a key id. It bounds what a stranger's request costs.
const KEYS_TRIED_MAX: usize = 8;
/// So much of a signature tells one token from another.
const SIGNATURE_ID_BYTES: usize = 16;

/// A token whose signature has not been checked.
pub(crate) struct Jwt<'a> {
    algorithm: &'static JwsAlgorithm,
    header: Value,
    pub(crate) claims: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

/// When a token is valid, in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub struct TokenLifetime {
    begins_ms: u64,
    /// In milliseconds since 1970.
    pub expires_ms: u64,
}

impl<'a> Jwt<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, LoginRefusal> {
        use LoginRefusal::Malformed;
        const PARTS: LoginRefusal = Malformed("it does not have three parts");
        let (signed, signature) = text.rsplit_once('.').ok_or(PARTS)?;
        let (header, claims) = signed.split_once('.').ok_or(PARTS)?;
        let header = object(header).ok_or(Malformed("its header is not JSON in base64url"))?;
        check_type(&header["typ"])?;
        if header.get("crit").is_some() {
            return Err(Malformed(
                "its header has crit, and no extension is supported",
            ));
        }
        let algorithm = header["alg"].as_str().and_then(JwsAlgorithm::named);
        let signature = URL_SAFE_NO_PAD.decode(signature).ok();
        Ok(Self {
            algorithm: algorithm.ok_or_else(|| LoginRefusal::Algorithm(shown(&header["alg"])))?,
            claims: object(claims).ok_or(Malformed("its claims are not JSON in base64url"))?,
            signature: signature.ok_or(Malformed("its signature is not base64url"))?,
            header,
            signed,
        })
    }

    /// Checks the signature, and returns the issuer that made it.
    pub(crate) fn verify(&self, known: &IdentityView) -> Result<IdentityText, LoginRefusal> {
        let (named, id) = (&self.claims["iss"], &self.header["kid"]);
        let issuer = named.as_str().and_then(|it| IdentityText::parse(it).ok());
        let issuer = issuer.filter(|issuer| known.issuer(issuer).is_some());
        let issuer = issuer.ok_or_else(|| LoginRefusal::Issuer(shown(named)))?;
        let key_id = id.as_str().filter(|id| !id.is_empty());
        let keys = known.keys(&issuer).filter(|key| match (&key.id, key_id) {
            (Some(own), Some(id)) => own.as_str() == id,
            _ => self.algorithm.fits(key),
        });
        let keys = Vec::from_iter(keys.take(KEYS_TRIED_MAX));
        let (signed, signature) = (self.signed.as_bytes(), &self.signature);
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

    pub(crate) fn lifetime(&self) -> Result<TokenLifetime, LoginRefusal> {
        let time_ms = |name| {
            let wrong = LoginRefusal::Malformed("exp, nbf and iat must be seconds since 1970");
            self.claims
                .get(name)
                .map(|it| to_ms(it).ok_or(wrong))
                .transpose()
        };
        let endless = LoginRefusal::Malformed("it has no exp, so it would never expire");
        Ok(TokenLifetime {
            begins_ms: time_ms("nbf")?.max(time_ms("iat")?).unwrap_or(0),
            expires_ms: time_ms("exp")?.ok_or(endless)?,
        })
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

/// A claim by its top-level name, or by a JSON pointer (RFC 6901). A missing one is null.
pub(crate) fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    match name.starts_with('/') {
        true => claims.pointer(name).unwrap_or(&Value::Null),
        false => &claims[name],
    }
}

/// A string, an integer or a boolean as text. Other numbers are rounded, so two could look equal.
pub(crate) fn claim_text(value: &Value) -> Option<Cow<'_, str>> {
    let is_exact = value.is_boolean() || value.is_i64() || value.is_u64();
    value
        .as_str()
        .map(Cow::from)
        .or_else(|| is_exact.then(|| value.to_string().into()))
}

fn to_ms(seconds: &Value) -> Option<u64> {
    let time = Duration::try_from_secs_f64(seconds.as_f64()?).ok()?;
    time.as_millis().try_into().ok()
}

fn object(part: &str) -> Option<Value> {
    let json = URL_SAFE_NO_PAD.decode(part).ok()?;
    serde_json::from_slice(&json).ok().filter(Value::is_object)
}

/// A text that was signed for another purpose must not log anyone in (RFC 8725, 3.11).
fn check_type(typ: &Value) -> Result<(), LoginRefusal> {
    let name = typ.as_str().unwrap_or_default().to_ascii_lowercase();
    match name.trim_start_matches("application/") {
        "jwt" | "at+jwt" | "jose" => Ok(()),
        "epoch+jwt" => Err(LoginRefusal::Certificate),
        _ if typ.is_null() => Ok(()),
        _ => Err(LoginRefusal::Type(shown(typ))),
    }
}
