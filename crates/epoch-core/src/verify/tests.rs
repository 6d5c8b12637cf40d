//! Each check of the verifier, under a plain key set.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::encoding::encode;
use crate::testing::*;
use crate::{FieldError, TOKEN_BYTES_MAX, Thumbprint};

type Verification = Result<Certificate, VerifyError>;

fn verify(token: &str) -> Verification {
    verifier().verify(token, NOW_MS)
}

fn verify_payload(payload: &str) -> Verification {
    verify(&forge(1, &header(), payload))
}

fn token_with(claim: &str, value: impl Into<Value>) -> String {
    forge(1, &header(), &with(&payload(), claim, value))
}

fn verify_with(claim: &str, value: impl Into<Value>) -> Verification {
    verify(&token_with(claim, value))
}

#[test]
fn a_signed_certificate_verifies_with_its_claims_and_signer() {
    let audiences = vec!["db".to_owned(), "files".to_owned()];
    let claims = claims(42, "writer-b").with_audiences(audiences).unwrap();
    let claims = claims.with_confirmation(Thumbprint::from_bytes([7; 32]));
    let key = signing_key(1);
    let verifier = verifier().with_audience("files");
    let verified = verifier.verify(&key.sign(&claims).unwrap(), NOW_MS);
    let expected = Certificate::verified(claims, key.id(), Vec::new());
    assert_eq!(verified, Ok(expected));
}

#[test]
fn a_certificate_has_a_holder_and_a_grant_hash_or_neither() {
    assert_eq!(certificate(holderless(42)).fence(), &holderless(42));
    for claim in ["sub", "fence.grant"] {
        let half = verify_payload(&without(&payload(), claim));
        assert_eq!(half, Err(VerifyError::GrantIncomplete));
    }
}

#[test]
fn unknown_claims_are_ignored_but_unknown_fence_members_are_refused() {
    assert!(verify_with("later", json!({ "a": [1] })).is_ok());
    let object = "the claim fence";
    let name = "later".to_owned();
    let unknown = FieldError::Unknown { object, name };
    assert_eq!(verify_with("fence.later", 1), Err(unknown.into()));
}

#[test]
fn required_claims_must_be_present() {
    let required = "iss iat exp jti fence fence.scope fence.incarnation fence.epoch fence.group \
                    fence.term fence.leader fence.index fence.offset";
    for claim in required.split(' ') {
        let refused = verify_payload(&without(&payload(), claim));
        assert_eq!(refused, Err(FieldError::Missing { claim }.into()));
    }
}

#[test]
fn malformed_claims_are_refused_by_name() {
    let dates = r#"["1767225600", 1767225600.5, -1, null]"#;
    let uuids =
        r#"["018F4D1C-0000-7000-8000-000000000001", "018f4d1c000070008000000000000001", ""]"#;
    for (name, values) in [
        ("iat", dates),
        ("exp", dates),
        ("nbf", dates),
        ("aud", r#"[[], null, 1, [1], ["db", "db"], {}]"#),
        ("cnf", r#"["key", null]"#),
        ("fence.incarnation", uuids),
        ("fence.grant", r#"["AA", 1]"#),
    ] {
        for bad in each(values) {
            let Err(VerifyError::Field(FieldError::Malformed { claim, .. })) =
                verify_with(name, bad.clone())
            else {
                panic!("{name} {bad}");
            };
            assert_eq!(claim, name);
        }
    }
    let jkt = Thumbprint::from_bytes([7; 32]).to_string();
    let bad = json!([{}, { "jkt": "thumb" }, { "kid": jkt }, { "jkt": jkt, "x5t#S256": jkt }]);
    for bad in each(&bad.to_string()) {
        assert_err!(verify_with("cnf", bad), VerifyError::Field(_));
    }
}

#[test]
fn claims_that_are_out_of_bounds_or_of_another_cluster_are_refused() {
    for bad in ["", &"s".repeat(513), "a\nb"] {
        assert_err!(verify_with("fence.scope", bad), VerifyError::Scope(_));
        assert_err!(verify_with("sub", bad), VerifyError::Holder(_));
    }
    for bad in [&issuer(other_cluster()), "epochd:", ""] {
        assert_err!(verify_with("iss", bad), VerifyError::Issuer { .. });
    }
    assert_err!(verify_with("jti", ""), VerifyError::ClaimBounds(_));
    assert_err!(verify_with("exp", NOW_S), VerifyError::ClaimBounds(_));
}

#[test]
fn a_payload_must_be_a_strict_json_object() {
    let twice = payload().replace(r#""fence":{"#, r#""fence":{"epoch":41,"#);
    for bad in [&twice, "[]"] {
        assert_err!(verify_payload(bad), VerifyError::ClaimsMalformed { .. });
    }
}

#[test]
fn an_epoch_must_be_written_as_an_integer_in_range() {
    let bad = r#"-1 0 -0 1.5 42.0 4.2e1 42e0 "42" null [42] 9007199254740992 18446744073709551615
                 99999999999999999999"#;
    for bad in bad.split_whitespace() {
        let payload = payload().replace(r#""epoch":42"#, &format!(r#""epoch":{bad}"#));
        assert_err!(verify_payload(&payload), VerifyError::Epoch { .. });
    }
}

#[test]
fn an_epoch_beyond_the_future_bound_is_refused() {
    let newest = (NOW_MS + MAX_FUTURE_MS_DEFAULT) << 10;
    assert!(verify(&token(&[1], newest)).is_ok());
    let beyond = token(&[1], newest + 1);
    assert_err!(verify(&beyond), VerifyError::EpochTooFar { .. });
    for bound_ms in [MAX_FUTURE_MS_DEFAULT + 1, u64::MAX] {
        let wider = verifier().with_max_future_ms(bound_ms);
        assert!(wider.verify(&beyond, NOW_MS).is_ok());
    }
}

#[test]
fn dates_are_checked_with_the_allowed_skew() {
    let at = |now_ms| verifier().verify(&token(&[1], 42), now_ms);
    let start_ms = NOW_MS - SKEW_MS_DEFAULT;
    let end_ms = validity().expires_at_s * 1000 + SKEW_MS_DEFAULT;
    assert!(at(start_ms).is_ok() && at(end_ms - 1).is_ok());
    for (early_ms, late_ms) in [(start_ms - 1, end_ms), (0, u64::MAX)] {
        assert_err!(at(early_ms), VerifyError::IssuedInFuture { .. });
        assert_err!(at(late_ms), VerifyError::Expired { .. });
    }
    assert!(verify_with("nbf", NOW_S + 30).is_ok());
    let later = verify_with("nbf", NOW_S + 31);
    assert_err!(later, VerifyError::NotYetValid { .. });
}

#[test]
fn the_audience_must_match_exactly() {
    let db = verifier().with_audience("db");
    let verify = |verifier: &Verifier, aud| verifier.verify(&token_with("aud", aud), NOW_MS);
    assert!(verify(&db, json!(["files", "db"])).is_ok());
    assert!(verify(&db, json!("db")).is_ok());
    for bad in each(r#"[["DB"], ["db/"], "d"]"#) {
        assert_err!(verify(&db, bad), VerifyError::Audience);
    }
    let none = db.verify(&token(&[1], 42), NOW_MS);
    assert_err!(none, VerifyError::AudienceMissing { .. });
    assert_err!(verify(&verifier(), json!(["db"])), VerifyError::Audience);
    assert!(verify(&verifier().with_any_audience(), json!(["db"])).is_ok());
}

#[test]
fn text_that_is_not_a_compact_jws_is_refused() {
    let token = token(&[1], 42);
    let texts = ["", ".", "..", "a.b", "....", "\u{e9}.\u{e9}.\u{e9}"];
    let around = ["T.", "T=", " T", "T\n", "T,", ",T", "T, T"];
    for bad in texts.into_iter().chain(around) {
        assert_err!(verify(&bad.replace('T', &token)), VerifyError::Jws(_));
    }
    let len = TOKEN_BYTES_MAX + 1;
    let max = TOKEN_BYTES_MAX;
    let too_large = JwsError::TooLarge { len, max };
    assert_eq!(verify(&"a".repeat(len)), Err(too_large.into()));
}

#[test]
fn a_signature_must_be_by_the_known_key_that_the_header_names() {
    let own = token(&[1], 42);
    let other = token(&[2], 42);
    let kid = signing_key(1).id();
    for donor in [&other, "."] {
        let refused = verify(&with_signature_of(&own, donor));
        assert_eq!(refused, Err(JwsError::Signature { kid }.into()));
    }
    let kid = signing_key(2).id();
    assert_eq!(verify(&other), Err(VerifyError::UnknownKey { kid }));
    let mut refreshed = verifier();
    refreshed.replace_keys(key_set(&[1, 2])).unwrap();
    assert!(refreshed.verify(&other, NOW_MS).is_ok());
}

#[test]
fn no_token_with_one_flipped_bit_verifies() {
    let token = token(&[1], 42);
    let verifier = verifier();
    for (at, bit) in (0..token.len()).flat_map(|at| (0..7).map(move |bit| (at, bit))) {
        let mut bytes = token.clone().into_bytes();
        bytes[at] ^= 1 << bit;
        let verified = verifier.verify(str::from_utf8(&bytes).unwrap(), NOW_MS);
        assert!(verified.is_err(), "bit {bit} of byte {at}");
    }
}

proptest! {
    #[test]
    fn arbitrary_input_never_verifies(text: String, parts: [Vec<u8>; 3]) {
        let [head, body, signature] = parts.map(encode);
        for head in [head, encode(header())] {
            let token = format!("{head}.{body}.{signature}");
            prop_assert!(verify(&token).is_err());
        }
        prop_assert!(verify(&text).is_err() && verify_payload(&text).is_err());
    }

    /// The payload is validly signed, so each value reaches its claim's reader.
    #[test]
    fn arbitrary_claims_never_panic(claim in "iss|aud|iat|exp|jti|cnf|sub|fence", text: String, n: i64) {
        for value in [json!(n), json!(text), json!([text]), json!({ "epoch": n })] {
            let verified = verify_with(&claim, value);
            prop_assert!(verified.is_err() || ["iat", "exp", "jti", "sub"].contains(&&*claim));
        }
    }
}
