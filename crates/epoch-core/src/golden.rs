//! Golden vectors for certificates. Implementations in any language can test against them.
//!
//! `certificates.json` lists tokens that must verify, with their claims, and tokens that must not,
//! with their defects. `jwks.json` has the public key, whose secret is public too. To rewrite them,
//! run `EPOCHD_GOLDEN=rewrite cargo test -p epoch-core golden` and review the diff: a changed token
//! is a changed format.

use serde_json::{Value, json};

use crate::testing::*;
use crate::{Claims, KeySet};

const CERTIFICATES: &str = include_str!("../../../tests/golden/certificates.json");
const JWKS: &str = include_str!("../../../tests/golden/jwks.json");

/// Returns the tokens that must verify, after checking that each one does.
fn valid() -> Value {
    let audiences = vec!["files".to_owned(), "db".to_owned()];
    let holder_key = "0ZcOCORZNYy-DWpqq30jZyJGHTN0d2HglBV3uiguA4I".parse();
    let full = claims(1_809_638_000_000_001, "agents/\u{fc}ber \"b\"");
    let full = full.with_confirmation(holder_key.unwrap());
    let vector = |name: &str, claims: Claims| {
        let token = signing_key(1).sign(&claims).unwrap();
        let mut verifier = verifier();
        if !claims.audiences().is_empty() {
            verifier = verifier.with_audience("files");
        }
        assert_eq!(verifier.verify(&token, NOW_MS).unwrap().claims(), &claims);
        let claims: Value = serde_json::from_str(&claims.to_json()).unwrap();
        json!({ "name": name, "token": token, "claims": claims })
    };
    json!([
        vector("held", claims(42, "writer-b")),
        vector("holderless", claims_of(holderless(43))),
        vector("audience", full.with_audiences(audiences).unwrap())
    ])
}

/// Returns the tokens that must not verify, each with its defect and this verifier's message.
fn invalid() -> Value {
    // Serialize the payload again with `serde_json`, like the edited payloads below.
    let json = &with(&payload(), "iat", NOW_S);
    let headed = |from, to| forge(1, &header().replace(from, to), json);
    let signed = |payload: String| forge(1, &header(), &payload);
    let epoch = |value: Value| signed(with(json, "fence.epoch", value));
    let jku = r#"{"jku":"https://example.org","#;
    let crit = r#"{"crit":["exp"],"#;
    let twice = json.replace(r#""epoch":42"#, r#""epoch":42,"epoch":43"#);
    let issued = |iat: u64| with(json, "iat", iat);
    let exp = |value: Value| signed(with(json, "exp", value));
    let scope = |text| signed(with(json, "fence.scope", text));
    let vectors = [
        (
            "signature cut off",
            with_signature_of(&token(&[1], 42), "."),
        ),
        ("key unknown", token(&[2], 42)),
        ("alg none", headed("EdDSA", "none")),
        ("typ JWT", headed("epoch+jwt", "JWT")),
        ("header with jku", headed("{", jku)),
        ("header with crit", headed("{", crit)),
        ("duplicate epoch", signed(twice)),
        ("epoch as text", epoch(json!("42"))),
        ("epoch negative", epoch(json!(-1))),
        ("epoch not whole", epoch(json!(1.5))),
        ("epoch zero", epoch(json!(0))),
        ("epoch 2^53", epoch(json!(1_u64 << 53))),
        ("epoch far ahead", epoch(json!((1_u64 << 53) - 1))),
        ("exp as text", exp(json!("1767268800"))),
        ("exp not whole", exp(json!(1_767_268_800.5))),
        ("expired", signed(with(&issued(1), "exp", 2))),
        ("issued in the future", signed(issued(NOW_S + 100))),
        ("other cluster", signed(with(json, "iss", "epochd:other"))),
        ("scope with newline", scope("a\nb")),
        ("grant without sub", signed(without(json, "sub"))),
        ("unknown fence member", signed(with(json, "fence.also", 1))),
    ];
    let vector = |(name, token): &(&str, String)| {
        let error = verifier().verify(token, NOW_MS).unwrap_err();
        json!({ "name": name, "token": token, "error": error.to_string() })
    };
    vectors.iter().map(vector).collect()
}

fn document() -> Value {
    json!({
        "about": "Fixed certificates for verifiers in any language. The key's seed is 32 bytes 0x01.",
        "cluster": cluster(),
        "now_ms": NOW_MS,
        "audience": "files",
        "valid": valid(),
        "invalid": invalid(),
    })
}

/// Writes the file if `EPOCHD_GOLDEN=rewrite` is set. Returns whether it did.
#[expect(
    clippy::disallowed_methods,
    reason = "the one way to rewrite the vectors"
)]
pub(crate) fn rewritten(name: &str, document: &str) -> bool {
    if std::env::var("EPOCHD_GOLDEN").as_deref() != Ok("rewrite") {
        return false;
    }
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden");
    std::fs::write(format!("{folder}/{name}"), document).unwrap();
    true
}

#[test]
fn golden_vectors_are_what_this_code_signs_accepts_and_refuses() {
    let certificates = format!("{:#}\n", document());
    let jwks = format!("{:#}\n", key_set(&[1]).to_jwks());
    if rewritten("certificates.json", &certificates) && rewritten("jwks.json", &jwks) {
        return;
    }
    assert_eq!(CERTIFICATES, certificates);
    assert_eq!(JWKS, jwks);
    assert_eq!(KeySet::from_jwks(JWKS.as_bytes()), Ok(key_set(&[1])));
}
