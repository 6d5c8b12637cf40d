//! Fixtures for this crate's tests. Each test key is named by a number, and every byte of its
//! secret equals that number.

use serde_json::Value;

use crate::encoding::encode;
use crate::{
    Bundle, BundleKey, BundleTerms, Certificate, Claims, ClusterId, Epoch, Fence, Grant, GrantHash,
    Holder, HolderKey, Incarnation, KeySet, Pin, Position, Scope, SignedBundle, SigningKey,
    Statement, StatementKind, TextKind, Thumbprint, Trust, Validity, Verifier, VerifyingKey,
    compose,
};

/// 2026-01-01T00:00:00Z.
pub(crate) const NOW_S: u64 = 1_767_225_600;
pub(crate) const NOW_MS: u64 = NOW_S * 1000;

/// Asserts that a result is an error of the given pattern.
macro_rules! assert_err {
    ($result:expr, $pattern:pat) => {
        match $result {
            Err($pattern) => {}
            other => panic!("expected {}, found {other:?}", stringify!($pattern)),
        }
    };
}
pub(crate) use assert_err;

/// The items of a JSON list.
pub(crate) fn each(list: &str) -> Vec<Value> {
    serde_json::from_str(list).unwrap()
}

/// The JSON text with the member at a dotted `path` set to `value`.
pub(crate) fn with(json: &str, path: &str, value: impl Into<Value>) -> String {
    edit(json, path, Some(value.into()))
}

/// The JSON text without the member at a dotted `path`.
pub(crate) fn without(json: &str, path: &str) -> String {
    edit(json, path, None)
}

fn edit(json: &str, path: &str, value: Option<Value>) -> String {
    let mut root: Value = serde_json::from_str(json).unwrap();
    let pointer = format!("/{}", path.replace('.', "/"));
    let (parent, name) = pointer.rsplit_once('/').unwrap();
    let object = root.pointer_mut(parent).unwrap().as_object_mut().unwrap();
    match value {
        Some(value) => object.insert(name.to_owned(), value),
        None => object.remove(name),
    };
    root.to_string()
}

pub(crate) fn other_cluster() -> ClusterId {
    "018f4d1c-0000-7000-8000-00000000000b".parse().unwrap()
}

pub(crate) fn cluster() -> ClusterId {
    "018f4d1c-0000-7000-8000-00000000000a".parse().unwrap()
}

pub(crate) fn incarnation(n: u8) -> Incarnation {
    format!("018f4d1c-0000-7000-8000-0000000000{n:02x}")
        .parse()
        .unwrap()
}

/// The number of the root key.
pub(crate) const ROOT: u8 = 100;

pub(crate) fn pin() -> Pin {
    pin_of(ROOT)
}

/// The cluster's pin, if this key is its root key.
pub(crate) fn pin_of(key_number: u8) -> Pin {
    Pin {
        cluster: cluster(),
        root: public_key(key_number),
    }
}

pub(crate) fn bundle_terms(sequence: u64) -> BundleTerms {
    BundleTerms {
        cluster: cluster(),
        incarnation: incarnation(1),
        sequence,
        root: pin().root,
        issued_at_s: NOW_S,
        expires_at_s: NOW_S + 3600,
        lifetime_s: 3600,
        max_age_s: 600,
    }
}

/// Bundle keys that may sign without a waiting period, built from (node, key number) pairs.
pub(crate) fn bundle_keys(keys: &[(u64, u8)]) -> Vec<BundleKey> {
    let key = |(node, key_number): &(u64, u8)| BundleKey {
        node: *node,
        key: public_key(*key_number),
        since_s: 0,
    };
    keys.iter().map(key).collect()
}

/// A bundle in which nodes 1 to 3 have keys 1 to 3.
pub(crate) fn bundle(sequence: u64) -> Bundle {
    let keys = bundle_keys(&[(1, 1), (2, 2), (3, 3)]);
    Bundle::new(bundle_terms(sequence), keys).unwrap()
}

/// The payload, signed by these keys.
pub(crate) fn signed_by(key_numbers: &[u8], kind: TextKind, payload: &str) -> String {
    let sign = |key_number: &u8| {
        let key = signing_key(*key_number);
        (key.id(), key.signature(kind, payload))
    };
    compose(
        kind,
        payload,
        &key_numbers.iter().map(sign).collect::<Vec<_>>(),
    )
    .unwrap()
}

pub(crate) fn signed_bundle(key_numbers: &[u8], bundle: &Bundle) -> SignedBundle {
    SignedBundle::parse(&signed_by(key_numbers, TextKind::Bundle, &bundle.to_json())).unwrap()
}

/// Returns a copy of the bundle in which one bit of the first signature is flipped.
pub(crate) fn damaged(signed: &SignedBundle) -> SignedBundle {
    let mut signatures = signed.signatures().to_vec();
    signatures[0].1[5] ^= 1;
    SignedBundle::from_parts(signed.payload().to_owned(), signatures).unwrap()
}

/// The bundle with changed terms.
pub(crate) fn with_terms(bundle: &Bundle, change: impl FnOnce(&mut BundleTerms)) -> Bundle {
    let mut terms = bundle.terms().clone();
    change(&mut terms);
    Bundle::new(terms, bundle.keys().to_vec()).unwrap()
}

/// Builds a first bundle whose keys are given as (node, key number) pairs.
pub(crate) fn bundle_of(keys: &[(u64, u8)]) -> Bundle {
    Bundle::new(bundle_terms(1), bundle_keys(keys)).unwrap()
}

/// Returns a `Trust` that has adopted `bundle`, signed by the root key.
pub(crate) fn trust_in(bundle: &Bundle) -> Trust {
    let mut trust = Trust::new(pin());
    trust.adopt(&[signed_bundle(&[ROOT], bundle)]).unwrap();
    trust
}

pub(crate) fn trust() -> Trust {
    trust_in(&bundle(1))
}

/// A certificate of `epoch`, signed by these keys.
pub(crate) fn token(key_numbers: &[u8], epoch: u64) -> String {
    let payload = claims(epoch, "writer-b").to_json();
    signed_by(key_numbers, TextKind::Certificate, &payload)
}

/// `text` with its last signature replaced by that of `donor`.
pub(crate) fn with_signature_of(text: &str, donor: &str) -> String {
    let (signed, _) = text.rsplit_once('.').unwrap();
    format!("{signed}.{}", donor.rsplit_once('.').unwrap().1)
}

pub(crate) fn statement(kind: StatementKind, validity: Validity) -> String {
    let statement = Statement::new(cluster(), validity, kind).unwrap();
    signing_key(ROOT).sign_statement(&statement).unwrap()
}

pub(crate) fn holder_key(key_number: u8) -> HolderKey {
    HolderKey::from_seed(&[key_number; 32]).unwrap()
}

/// Builds a certificate that is bound to a holder's key, and its text.
pub(crate) fn bound_certificate(key: Thumbprint) -> (Certificate, String) {
    let claims = claims(42, "writer-b").with_confirmation(key);
    let text = signing_key(1).sign(&claims).unwrap();
    (verifier().verify(&text, NOW_MS).unwrap(), text)
}

/// A `MaxFuture` statement that is valid for an hour from now.
pub(crate) fn max_future(seconds: u64) -> String {
    let validity = Validity {
        expires_at_s: NOW_S + 3600,
        ..validity()
    };
    statement(StatementKind::MaxFuture { seconds }, validity)
}

pub(crate) fn scope() -> Scope {
    Scope::parse("reports/research-note").unwrap()
}

pub(crate) fn fence(epoch: u64, holder: &str) -> Fence {
    Fence {
        incarnation: incarnation(1),
        epoch: Epoch::new(epoch).unwrap(),
        position: Position {
            group: 0,
            term: 3,
            leader: 2,
            index: 1000 + epoch,
            offset: 1,
        },
        grant: Some(Grant {
            holder: Holder::parse(holder).unwrap(),
            hash: GrantHash([u8::try_from(epoch % 251).unwrap(); 32]),
        }),
    }
}

pub(crate) fn holderless(epoch: u64) -> Fence {
    let mut fence = fence(epoch, "nobody");
    fence.grant = None;
    fence
}

pub(crate) fn validity() -> Validity {
    Validity {
        issued_at_s: NOW_S,
        expires_at_s: NOW_S + 12 * 3600,
        jti: "0197-certificate-1".to_owned(),
    }
}

pub(crate) fn claims_of(fence: Fence) -> Claims {
    Claims::new(cluster(), scope(), fence, validity()).unwrap()
}

pub(crate) fn claims(epoch: u64, holder: &str) -> Claims {
    claims_of(fence(epoch, holder))
}

/// Builds a certificate for `fence` by really signing and verifying it.
pub(crate) fn certificate(fence: Fence) -> Certificate {
    let token = signing_key(1).sign(&claims_of(fence)).unwrap();
    verifier().verify(&token, NOW_MS).unwrap()
}

pub(crate) fn signing_key(key_number: u8) -> SigningKey {
    SigningKey::from_seed(&[key_number; 32]).unwrap()
}

pub(crate) fn public_key(key_number: u8) -> VerifyingKey {
    signing_key(key_number).verifying_key().clone()
}

pub(crate) fn key_set(key_numbers: &[u8]) -> KeySet {
    key_numbers.iter().copied().map(public_key).collect()
}

pub(crate) fn verifier() -> Verifier {
    Verifier::new(cluster(), key_set(&[1]))
}

/// Signs any header and payload with a valid signature, as a broken or hostile issuer could.
pub(crate) fn forge(key_number: u8, header: &str, payload: &str) -> String {
    let signed = format!("{}.{}", encode(header), encode(payload));
    let signature = signing_key(key_number).sign_bytes(signed.as_bytes());
    format!("{signed}.{}", encode(signature))
}

pub(crate) fn header() -> String {
    let kid = signing_key(1).id();
    format!(r#"{{"alg":"EdDSA","typ":"epoch+jwt","kid":"{kid}"}}"#)
}

pub(crate) fn payload() -> String {
    claims(42, "writer-b").to_json()
}
