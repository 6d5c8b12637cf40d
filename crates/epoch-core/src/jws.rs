//! Signed texts: one payload, signed by one key or by several (RFC 7515, compact form).
//!
//! A signed text has one part for each key, joined by commas. Each part is a compact JWS, and all
//! have the same payload bytes. One parser reads every kind of text. The header's `typ` names the
//! kind, so that one kind cannot be mistaken for another.

use jsonwebtoken::crypto::{CryptoProvider, aws_lc};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

use crate::encoding::{self, encode};
use crate::json::{self, JsonObject};
use crate::keys::{KeyId, VerifyingKey};
use crate::small_order::has_small_order;

/// The maximum number of keys that sign one payload: one for each node of the largest cluster.
pub const PARTS_MAX: usize = 9;
/// A raw Ed25519 signature.
pub type Signature = [u8; 64];

/// The kind of a signed text, which its header's `typ` names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextKind {
    /// A certificate: `epoch+jwt`.
    Certificate,
    /// A trust bundle: `epoch-bundle+jwt`.
    Bundle,
    /// An operator's statement: `epoch-statement+jwt`.
    Statement,
    /// A node's new signing key: `epoch-key+jwt`.
    KeyOffer,
}

impl TextKind {
    /// The `typ` of the header.
    #[must_use]
    pub fn typ(self) -> &'static str {
        match self {
            Self::Certificate => "epoch+jwt",
            Self::Bundle => "epoch-bundle+jwt",
            Self::Statement => "epoch-statement+jwt",
            Self::KeyOffer => "epoch-key+jwt",
        }
    }

    /// Longest part (one key's compact JWS), in bytes; a longer one is refused before it is parsed.
    #[must_use]
    pub fn part_bytes_max(self) -> usize {
        match self {
            Self::Certificate => 8 * 1024,
            // Room for a payload of 4,096 bytes in base64url, with header and signature.
            Self::Bundle => 6 * 1024,
            Self::Statement | Self::KeyOffer => 2 * 1024,
        }
    }

    /// Longest text: all parts and the commas between, in bytes.
    #[must_use]
    pub fn bytes_max(self) -> usize {
        PARTS_MAX * (self.part_bytes_max() + 1) - 1
    }

    /// The canonical header for a key, encoded. This crate writes no other.
    pub(crate) fn header(self, kid: KeyId) -> String {
        let typ = self.typ();
        encode(format!(r#"{{"alg":"EdDSA","typ":"{typ}","kid":"{kid}"}}"#))
    }

    /// Returns the key id in a decoded header, if the header is canonical. No JSON parser is
    /// needed: a key id has no character with a meaning in JSON, so it cannot hide another member.
    fn canonical_key_id(self, header: &[u8]) -> Option<KeyId> {
        let header = std::str::from_utf8(header).ok()?;
        let rest = header.strip_prefix(r#"{"alg":"EdDSA","typ":""#)?;
        let rest = rest
            .strip_prefix(self.typ())?
            .strip_prefix(r#"","kid":""#)?;
        rest.strip_suffix(r#""}"#)?.parse().ok()
    }

    /// Returns the text that a key signs: the key's canonical header and the payload, both encoded.
    pub(crate) fn signing_input(self, kid: KeyId, payload: &str) -> String {
        format!("{}.{}", self.header(kid), encode(payload))
    }
}

/// A parsed text whose signatures have not been verified.
#[derive(Debug)]
pub(crate) struct SignedText<'a> {
    payload: &'a str,
    pub(crate) parts: Vec<JwsPart<'a>>,
}

/// One key's compact JWS.
#[derive(Debug)]
pub(crate) struct JwsPart<'a> {
    pub(crate) kid: KeyId,
    /// Header and payload, as signed.
    signed: &'a str,
    signature: &'a str,
    /// Whether the header is canonical, and so can be rebuilt from the key id.
    pub(crate) canonical_header: bool,
}

impl<'a> SignedText<'a> {
    pub(crate) fn parse(kind: TextKind, text: &'a str) -> Result<Self, JwsError> {
        let too_large = |len, max| Err(JwsError::TooLarge { len, max });
        if text.len() > kind.bytes_max() {
            return too_large(text.len(), kind.bytes_max());
        }
        let mut payload = None;
        let mut parts: Vec<JwsPart<'a>> = Vec::with_capacity(1);
        for part in text.split(',') {
            if parts.len() == PARTS_MAX {
                return Err(JwsError::TooManyParts);
            }
            if part.len() > kind.part_bytes_max() {
                return too_large(part.len(), kind.part_bytes_max());
            }
            let (signed, signature) = part.rsplit_once('.').ok_or(JwsError::NotCompact)?;
            let (header, body) = signed.split_once('.').ok_or(JwsError::NotCompact)?;
            if body.contains('.') {
                return Err(JwsError::NotCompact);
            }
            if *payload.get_or_insert(body) != body {
                return Err(JwsError::PayloadsDiffer);
            }
            let (kid, canonical_header) = key_id(kind, header)?;
            if parts.iter().any(|part| part.kid == kid) {
                return Err(JwsError::KeyTwice { kid });
            }
            parts.push(JwsPart {
                kid,
                signed,
                signature,
                canonical_header,
            });
        }
        Ok(Self {
            payload: payload.ok_or(JwsError::NotCompact)?,
            parts,
        })
    }

    pub(crate) fn payload(&self) -> Result<Vec<u8>, JwsError> {
        decode(self.payload)
    }
}

impl JwsPart<'_> {
    pub(crate) fn check(&self, key: &VerifyingKey) -> Result<(), JwsError> {
        let valid = key.verifies(self.signed, self.signature)?;
        valid.ok_or(JwsError::Signature { kid: self.kid })
    }

    pub(crate) fn signature(&self) -> Result<Signature, JwsError> {
        let bytes = decode(self.signature)?;
        Signature::try_from(bytes).map_err(|_wrong_length| JwsError::Signature { kid: self.kid })
    }
}

/// Whether `signature` (base64url) is `key`'s signature of `signed`.
pub(crate) fn check(
    key: &DecodingKey,
    algorithm: Algorithm,
    signed: &str,
    signature: &str,
) -> Result<bool, JwsError> {
    if CryptoProvider::try_get_default().is_none() {
        // Install a default crypto provider. If another crate enables a second provider and there
        // is no default, `jsonwebtoken` panics. The result is ignored: if another thread has
        // installed a provider first, that provider works too.
        let _chosen = aws_lc::DEFAULT_PROVIDER.install_default();
    }
    // Use `jsonwebtoken` only to check the signature. Its checks of claims are unsuitable: they
    // read the clock, round floats and accept wrong types.
    jsonwebtoken::crypto::verify(signature, signed.as_bytes(), key, algorithm)
        .map_err(|_not_base64| JwsError::NotCompact)
}

impl VerifyingKey {
    /// Whether `signature` is this key's signature of `payload` under the canonical header of
    /// `kind`.
    #[doc(hidden)]
    #[must_use]
    pub fn has_signed(&self, kind: TextKind, payload: &str, signature: &Signature) -> bool {
        let signed = kind.signing_input(self.id(), payload);
        self.verifies(&signed, &encode(signature)) == Ok(true)
    }

    /// Whether `signature`, in base64url, is this key's signature of `signed`.
    pub(crate) fn verifies(&self, signed: &str, signature: &str) -> Result<bool, JwsError> {
        Ok(check(&self.decoding, Algorithm::EdDSA, signed, signature)?
            && !has_small_order(self.as_bytes())
            && !has_small_order(&decode(signature)?))
    }
}

/// Validates a header. Returns its key id, and whether it is canonical.
fn key_id(kind: TextKind, encoded: &str) -> Result<(KeyId, bool), JwsError> {
    let bytes = decode(encoded)?;
    if let Some(kid) = kind.canonical_key_id(&bytes) {
        return Ok((kid, true));
    }
    let header = parse_header(&bytes, &["alg", "typ", "kid"])?;
    let alg = header.get("alg");
    if alg.and_then(Value::as_str) != Some("EdDSA") {
        let alg = json::shown(alg);
        return Err(JwsError::Algorithm { alg });
    }
    check_type(&header, kind.typ())?;
    let kid = header.get("kid");
    kid.and_then(Value::as_str)
        .and_then(|kid| kid.parse().ok())
        .map(|kid| (kid, false))
        .ok_or_else(|| JwsError::KeyId {
            kid: json::shown(kid),
        })
}

pub(crate) fn decode(encoded: &str) -> Result<Vec<u8>, JwsError> {
    encoding::decode(encoded).ok_or(JwsError::NotCompact)
}

/// Parses a decoded header, and refuses members that are not in `allowed`.
pub(crate) fn parse_header(bytes: &[u8], allowed: &[&str]) -> Result<JsonObject, JwsError> {
    let header = json::object(bytes).map_err(|error| JwsError::HeaderMalformed {
        detail: error.to_string(),
    })?;
    match json::unknown_member(&header, allowed) {
        Some(name) => Err(JwsError::HeaderMember { name }),
        None => Ok(header),
    }
}

/// Refuses a header whose `typ` is not `expected`.
pub(crate) fn check_type(header: &JsonObject, expected: &'static str) -> Result<(), JwsError> {
    let typ = header.get("typ");
    if typ.and_then(Value::as_str) == Some(expected) {
        return Ok(());
    }
    let typ = json::shown(typ);
    Err(JwsError::Type { typ, expected })
}

/// Checks that the text made of these signatures and a payload of this length could be parsed.
pub(crate) fn check_signers(
    kind: TextKind,
    payload_len: usize,
    signatures: &[(KeyId, Signature)],
) -> Result<(), JwsError> {
    if signatures.is_empty() {
        return Err(JwsError::NoSignature);
    }
    if signatures.len() > PARTS_MAX {
        return Err(JwsError::TooManyParts);
    }
    let kids = || signatures.iter().map(|(kid, _)| *kid);
    if let Some(kid) = kids().find(|kid| kids().filter(|other| other == kid).count() > 1) {
        return Err(JwsError::KeyTwice { kid });
    }
    // A part consists of header, payload, signature and two dots. All key ids have the same length.
    let header_len = kids().next().map_or(0, |kid| kind.header(kid).len());
    let len = header_len + encoded_len(payload_len) + encoded_len(64) + 2;
    let max = kind.part_bytes_max();
    if len > max {
        return Err(JwsError::TooLarge { len, max });
    }
    Ok(())
}

/// The length of `len` bytes in base64url without padding.
fn encoded_len(len: usize) -> usize {
    len.saturating_mul(4).div_ceil(3)
}

/// Joins `payload` and its signatures into a signed text, in the given order.
///
/// # Errors
/// There is no signature or more than [`PARTS_MAX`], a key signs twice, or a part would be too
/// long.
pub fn compose(
    kind: TextKind,
    payload: &str,
    signatures: &[(KeyId, Signature)],
) -> Result<String, JwsError> {
    check_signers(kind, payload.len(), signatures)?;
    Ok(compose_unchecked(kind, payload, signatures))
}

pub(crate) fn compose_unchecked(
    kind: TextKind,
    payload: &str,
    signatures: &[(KeyId, Signature)],
) -> String {
    let payload = encode(payload);
    let part = |(kid, signature): &(KeyId, Signature)| {
        let signature = encode(signature);
        format!("{}.{payload}.{signature}", kind.header(*kid))
    };
    signatures.iter().map(part).collect::<Vec<_>>().join(",")
}

/// Why a signed text is malformed, or its signature invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JwsError {
    /// The text, or one of its parts, exceeds the size limit.
    #[error("the token has {len} bytes; at most {max} are accepted")]
    TooLarge {
        /// The actual length, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// The text has more than [`PARTS_MAX`] parts.
    #[error("the token has more than {PARTS_MAX} parts; ask for fewer signatures")]
    TooManyParts,
    /// There is no signature.
    #[error("there is no signature; collect at least one")]
    NoSignature,
    /// A part is not three segments of base64url without padding.
    #[error("the token is not a compact JWT: three parts of base64url without padding")]
    NotCompact,
    /// Two parts sign different payloads.
    #[error("the token's parts have different payloads; all must sign the same bytes")]
    PayloadsDiffer,
    /// One key signs twice.
    #[error("the key {kid} signs twice; give each key's part once")]
    KeyTwice {
        /// The key.
        kid: KeyId,
    },
    /// The header is not strict JSON.
    #[error("the token's header is not a strict JSON object: {detail}")]
    HeaderMalformed {
        /// A description of the defect.
        detail: String,
    },
    /// The header has an unexpected member. Such a member could select a key or change how the
    /// token is read (`jwk`, `jku`, `x5c`, `crit`, `zip`, ...).
    #[error("the token's header has the member {name:?}, which is not allowed there")]
    HeaderMember {
        /// Which member, cut to 64 characters.
        name: String,
    },
    /// The algorithm is not `EdDSA`.
    #[error("the token's alg is {alg}; it must be \"EdDSA\"")]
    Algorithm {
        /// The actual value as JSON, cut to 64 characters.
        alg: String,
    },
    /// The `typ` is not the expected one.
    #[error("the token's typ is {typ}; it must be {expected:?}")]
    Type {
        /// The actual value as JSON, cut to 64 characters.
        typ: String,
        /// The type expected.
        expected: &'static str,
    },
    /// There is no `kid`, or it is not the thumbprint of a key.
    #[error("the token's kid is {kid}; it must be a key's thumbprint as base64url")]
    KeyId {
        /// The actual value as JSON, cut to 64 characters.
        kid: String,
    },
    /// The signature does not match the key and the signed bytes.
    #[error("the signature of the key {kid} does not verify; do not accept it")]
    Signature {
        /// The key.
        kid: KeyId,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;

    fn parse(text: &str) -> Result<SignedText<'_>, JwsError> {
        SignedText::parse(TextKind::Certificate, text)
    }

    /// Returns the key id in `header`, and whether the header is canonical.
    fn read(header: &str) -> Result<(KeyId, bool), JwsError> {
        key_id(TextKind::Certificate, &encode(header))
    }

    #[test]
    fn composing_one_signature_gives_the_token_that_the_key_signs() {
        let signed = signing_key(1).sign(&claims(42, "writer-b"));
        assert_eq!(signed, Ok(token(&[1], 42)));
    }

    #[test]
    fn a_header_may_have_any_order_spaces_and_escapes() {
        let kid = signing_key(1).id();
        assert_eq!(read(&header()), Ok((kid, true)));
        let reordered = format!(r#"{{"kid":"{kid}","typ":"epoch+jwt","alg":"EdDSA"}}"#);
        let spaced = header().replace(',', ", ");
        let escaped = header().replace('+', r"\u002b");
        for header in [reordered, spaced, escaped] {
            assert_eq!(read(&header), Ok((kid, false)));
            let token = forge(1, &header, &payload());
            assert!(verifier().verify(&token, NOW_MS).is_ok(), "{header}");
        }
    }

    /// The cases include HS256, the classic algorithm confusion, which uses the public key as an
    /// HMAC secret.
    #[test]
    fn a_header_must_name_the_algorithm_the_type_and_a_key() {
        let headers = |name, values| {
            let changed = each(values)
                .into_iter()
                .map(move |bad| with(&header(), name, bad));
            changed.chain([without(&header(), name)])
        };
        let algs = r#"["none", "None", "HS256", "ES256", "Ed25519", "eddsa", "", null, ["EdDSA"]]"#;
        for bad in headers("alg", algs) {
            assert_err!(read(&bad), JwsError::Algorithm { .. });
        }
        for bad in headers("typ", r#"["JWT", "EPOCH+JWT", "application/epoch+jwt"]"#) {
            assert_err!(read(&bad), JwsError::Type { .. });
        }
        for bad in headers("kid", r#"[1, null, "", "../../key"]"#) {
            assert_err!(read(&bad), JwsError::KeyId { .. });
        }
    }

    #[test]
    fn a_header_may_have_no_other_member() {
        for name in "jwk jku x5c x5u x5t x5t#S256 zip enc crit b64 cty anything".split(' ') {
            let refused = read(&with(&header(), name, "x"));
            assert_eq!(refused, Err(JwsError::HeaderMember { name: name.into() }));
        }
        let twice = header().replace('{', r#"{"alg":"none","#);
        assert_err!(read(&twice), JwsError::HeaderMalformed { .. });
        // These headers begin and end like the canonical header. They must not be mistaken for it,
        // because the canonical header is accepted without being parsed as JSON.
        let kid = signing_key(1).id().to_string();
        for hidden in r#"K","crit":"x|K","kid":"K|K |K=|","jku":"K"#.split('|') {
            let header = header().replace(&kid, &hidden.replace('K', &kid));
            assert!(read(&header).is_err(), "{header}");
        }
    }

    #[test]
    fn parts_must_be_few_share_one_payload_and_have_different_keys() {
        let join =
            |key_number, epoch| format!("{},{}", token(&[1], 42), token(&[key_number], epoch));
        assert_err!(parse(&join(2, 43)), JwsError::PayloadsDiffer);
        assert_err!(parse(&join(1, 42)), JwsError::KeyTwice { .. });
        let ten: Vec<_> = (1..=10)
            .map(|key_number| token(&[key_number], 42))
            .collect();
        assert_err!(parse(&ten.join(",")), JwsError::TooManyParts);
        let commas = ",".repeat(TextKind::Certificate.bytes_max() + 1);
        assert_err!(parse(&commas), JwsError::TooLarge { .. });
    }

    #[test]
    fn compose_refuses_exactly_the_payloads_that_are_too_long_to_parse() {
        let kid = signing_key(1).id();
        for kind in [TextKind::Certificate, TextKind::Bundle, TextKind::Statement] {
            let signed = |len| compose(kind, &"p".repeat(len), &[(kid, [0; 64])]);
            let around = kind.header(kid).len() + 2 + 86;
            let longest = (kind.part_bytes_max() - around) * 3 / 4;
            assert!(SignedText::parse(kind, &signed(longest).unwrap()).is_ok());
            assert_err!(signed(longest + 1), JwsError::TooLarge { .. });
        }
    }
}
