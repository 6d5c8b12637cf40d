//! Payloads and signed texts. Payloads are plain text, so that a case can have any spelling.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{KeyId, SigningKey, TextKind};

/// 2026-01-01T00:00:00Z.
pub(super) const NOW_S: u64 = 1_767_225_600;
pub(super) const NOW_MS: u64 = NOW_S * 1_000;
pub(super) const DAY_S: u64 = 86_400;
pub(super) const SCOPE: &str = "reports/7";
pub(super) const CLUSTER: &str = "018f4d1c-0000-7000-8000-00000000000a";
pub(super) const OTHER_CLUSTER: &str = "018f4d1c-0000-7000-8000-00000000000b";
/// The numbers of the root key, and of its replacement.
pub(super) const ROOT: u8 = 100;
pub(super) const NEXT_ROOT: u8 = 101;
/// The nodes of the first bundle, each with its key's number.
pub(super) const NODES: [(u64, u8); 3] = [(1, 1), (2, 2), (3, 3)];

pub(super) fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

pub(super) fn decode(text: &str) -> Vec<u8> {
    URL_SAFE_NO_PAD.decode(text).unwrap()
}

pub(super) fn key(number: u8) -> SigningKey {
    SigningKey::from_seed(&[number; 32]).unwrap()
}

pub(super) fn public(number: u8) -> String {
    key(number).verifying_key().to_base64url()
}

pub(super) fn pin(root: u8) -> String {
    format!("epochd-root:{CLUSTER}:{}", public(root))
}

pub(super) fn incarnation(number: u8) -> String {
    format!("018f4d1c-0000-7000-8000-0000000001{number:02x}")
}

pub(super) fn header(kind: TextKind, kid: KeyId) -> String {
    format!(r#"{{"alg":"EdDSA","typ":"{}","kid":"{kid}"}}"#, kind.typ())
}

/// Signs any two segments, as a broken issuer could.
pub(super) fn part(signer: u8, header: &str, encoded_payload: &str) -> String {
    let signed = format!("{}.{encoded_payload}", encode(header));
    let signature = key(signer).sign_bytes(signed.as_bytes());
    format!("{signed}.{}", encode(signature))
}

pub(super) fn signed(kind: TextKind, signers: &[u8], payload: impl AsRef<[u8]>) -> String {
    let payload = encode(payload);
    let sign = |&signer: &u8| part(signer, &header(kind, key(signer).id()), &payload);
    signers.iter().map(sign).collect::<Vec<_>>().join(",")
}

pub(super) fn token(signers: &[u8], payload: impl AsRef<[u8]>) -> String {
    signed(TextKind::Certificate, signers, payload)
}

pub(super) fn bundle(signers: &[u8], payload: impl AsRef<[u8]>) -> String {
    signed(TextKind::Bundle, signers, payload)
}

pub(super) fn first_bundle() -> String {
    bundle(&[ROOT], terms(1, &NODES))
}

/// Changes the bytes of the text's last signature.
pub(super) fn with_signature(text: &str, change: impl FnOnce(&mut Vec<u8>)) -> String {
    let (signed, signature) = text.rsplit_once('.').unwrap();
    let mut signature = decode(signature);
    change(&mut signature);
    format!("{signed}.{}", encode(signature))
}

pub(super) fn damaged(text: &str) -> String {
    with_signature(text, |signature| signature[5] ^= 1)
}

/// The payload of a certificate that is valid for an hour.
pub(super) fn claims() -> String {
    let fence = format!(
        r#"{{"scope":"{SCOPE}","incarnation":"{}","epoch":42,"group":0,"term":3,"leader":2,"index":9,"offset":1,"grant":"{}"}}"#,
        incarnation(1),
        encode([42; 32])
    );
    let exp = NOW_S + 3_600;
    format!(
        r#"{{"iss":"epochd:{CLUSTER}","sub":"b","iat":{NOW_S},"exp":{exp},"jti":"j","fence":{fence}}}"#
    )
}

/// The payload of a bundle that is valid for a day. `keys` has pairs of node and key number.
pub(super) fn terms(sequence: u64, keys: &[(u64, u8)]) -> String {
    let entry =
        |&(node, key): &(u64, u8)| format!(r#"{{"node":{node},"x":"{}","since":0}}"#, public(key));
    format!(
        r#"{{"iss":"epochd:{CLUSTER}","incarnation":"{}","sequence":{sequence},"root":"{}","iat":{NOW_S},"exp":{},"lifetime":{DAY_S},"max_age":600,"keys":[{}]}}"#,
        incarnation(1),
        public(ROOT),
        NOW_S + DAY_S,
        keys.iter().map(entry).collect::<Vec<_>>().join(",")
    )
}

/// The payload of a statement that allows epochs two days ahead, for ten minutes.
pub(super) fn exception() -> String {
    format!(
        r#"{{"iss":"epochd:{CLUSTER}","iat":{NOW_S},"exp":{},"jti":"j","statement":{{"kind":"max_future","seconds":{}}}}}"#,
        NOW_S + 600,
        2 * DAY_S
    )
}

/// Edits of a payload. A member is the first one of its name, and its value has no comma.
pub(super) trait Edit {
    /// Gives a member this JSON text. If the payload lacks the member, it is put first.
    fn set(&self, member: &str, json: impl ToString) -> String;
    fn set_text(&self, member: &str, text: &str) -> String {
        self.set(member, format!("\"{text}\""))
    }
    fn without(&self, member: &str) -> String;
}

impl Edit for str {
    fn set(&self, member: &str, json: impl ToString) -> String {
        let json = json.to_string();
        match self.split_once(&format!("\"{member}\":")) {
            Some((before, rest)) => format!("{before}\"{member}\":{json}{}", after_value(rest)),
            None => self.replacen('{', &format!("{{\"{member}\":{json},"), 1),
        }
    }

    fn without(&self, member: &str) -> String {
        let (before, rest) = self.split_once(&format!(",\"{member}\":")).unwrap();
        format!("{before}{}", after_value(rest))
    }
}

fn after_value(text: &str) -> &str {
    &text[text.find([',', '}']).unwrap()..]
}
