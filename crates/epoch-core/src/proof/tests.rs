//! Each check of a proof of possession.

use super::*;
use crate::testing::*;

const URL: &str = "https://files.example.org/reports/7";
/// The text that proofs are made for. It is only hashed.
const TOKEN: &str = "token";

fn verify_as(
    verifier: &ProofVerifier,
    proof: &str,
    certificate: &Certificate,
    url: &str,
    now_ms: u64,
) -> Result<(), ProofError> {
    let presented = Presented {
        certificate,
        text: TOKEN,
        method: "PUT",
        url,
    };
    verifier.verify(proof, presented, now_ms)
}

/// A certificate that is bound to this key.
fn bound_to(key_number: u8) -> Certificate {
    bound_certificate(holder_key(key_number).thumbprint()).0
}

fn verify_at(verifier: &ProofVerifier, proof: &str, now_ms: u64) -> Result<(), ProofError> {
    verify_as(verifier, proof, &bound_to(50), URL, now_ms)
}

fn verify(proof: &str) -> Result<(), ProofError> {
    verify_at(&ProofVerifier::default(), proof, NOW_MS)
}

fn proof_at(issued_at_s: u64, jti: &str) -> String {
    holder_key(50).proof("PUT", URL, TOKEN, issued_at_s, jti)
}

/// Returns the header (index 0) or the claims (index 1) of a valid proof.
fn part(index: usize) -> String {
    let decoded = jws::decode(proof_at(NOW_S, "j").split('.').nth(index).unwrap());
    String::from_utf8(decoded.unwrap()).unwrap()
}

fn header_with(path: &str, value: impl Into<Value>) -> Result<(), ProofError> {
    verify(&forge(50, &with(&part(0), path, value), &part(1)))
}

fn claim_with(path: &str, value: impl Into<Value>) -> Result<(), ProofError> {
    verify(&forge(50, &part(0), &with(&part(1), path, value)))
}

#[test]
fn a_holder_key_round_trips_and_is_not_shown() {
    let key = holder_key(50);
    let again = crate::HolderKey::from_pkcs8(&key.to_pkcs8().unwrap()).unwrap();
    let jwk = again.public_jwk().to_string();
    assert_eq!(Thumbprint::of_jwk(jwk.as_bytes()), Ok(key.thumbprint()));
    assert!(!format!("{key:?}").contains("50, 50"));
}

/// This test uses the proof of RFC 9449, section 7.1. The RFC's access token takes the place of the
/// certificate's text.
#[test]
fn the_example_of_the_rfc_verifies() {
    let proof = "eyJ0eXAiOiJkcG9wK2p3dCIsImFsZyI6IkVTMjU2IiwiandrIjp7Imt0eSI6IkVDIiwieCI6Imw4\
                 dEZyaHgtMzR0VjNoUklDUkRZOXpDa0RscEJoRjQyVVFVZldWQVdCRnMiLCJ5IjoiOVZFNGpmX09r\
                 X282NHpiVFRsY3VOSmFqSG10NnY5VERWclUwQ2R2R1JEQSIsImNydiI6IlAtMjU2In19.eyJqdGki\
                 OiJlMWozVl9iS2ljOC1MQUVCIiwiaHRtIjoiR0VUIiwiaHR1IjoiaHR0cHM6Ly9yZXNvdXJjZS5l\
                 eGFtcGxlLm9yZy9wcm90ZWN0ZWRyZXNvdXJjZSIsImlhdCI6MTU2MjI2MjYxOCwiYXRoIjoiZlVI\
                 eU8ycjJaM0RaNTNFc05yV0JiMHhXWG9hTnk1OUlpS0NBcWtzbVFFbyJ9.2oW9RP35yRqzhrtNP86L\
                 -Ey71EOptxRimPPToA1plemAgR6pxHF8y6-yqyVnmcw6Fy1dqd-jfxSYoMxhAJpLjA";
    let key = "0ZcOCORZNYy-DWpqq30jZyJGHTN0d2HglBV3uiguA4I".parse();
    let presented = Presented {
        certificate: &bound_certificate(key.unwrap()).0,
        text: "Kz~8mXK1EalYznwH-LC-1fBAo.4Ljp~zsPE_NeO.gxU",
        method: "GET",
        url: "https://resource.example.org/protectedresource",
    };
    let verify = |proof| ProofVerifier::default().verify(proof, presented, 1_562_262_618_000);
    assert_eq!(verify(proof), Ok(()));
    let damaged = proof.replace("-jfxSYoMxhAJpLjA", "-jfxSYoMxhAJpLjQ");
    assert_err!(verify(&damaged), ProofError::Signature);
}

#[test]
fn a_proof_must_be_signed_by_the_key_that_the_certificate_names() {
    let proof = proof_at(NOW_S, "j");
    let under =
        |certificate| verify_as(&ProofVerifier::default(), &proof, &certificate, URL, NOW_MS);
    assert_eq!(under(bound_to(50)), Ok(()));
    assert_err!(under(bound_to(51)), ProofError::OtherKey { .. });
    assert_err!(under(certificate(fence(42, "h"))), ProofError::NotBound);
    let by_other_key = forge(51, &part(0), &part(1));
    assert_err!(verify(&by_other_key), ProofError::Signature);
    let over_other_claims = with_signature_of(&proof, &proof_at(NOW_S, "other"));
    assert_err!(verify(&over_other_claims), ProofError::Signature);
}

#[test]
fn malformed_headers_are_refused() {
    for name in ["kid", "crit", "x"] {
        let member = JwsError::HeaderMember { name: name.into() };
        assert_eq!(header_with(name, 1), Err(member.into()));
    }
    for typ in each(r#"["JWT", "epoch+jwt", "DPOP+JWT", null]"#) {
        let refused = header_with("typ", typ);
        assert_err!(refused, ProofError::Jws(JwsError::Type { .. }));
    }
    for alg in each(r#"["none", "ES256", "HS256", "Ed25519", 1]"#) {
        assert_err!(header_with("alg", alg), ProofError::Algorithm { .. });
    }
    assert_err!(header_with("jwk.d", "AA"), ProofError::Jwk(_));
    assert_err!(header_with("jwk.kty", "RSA"), ProofError::Jwk(_));
    assert_err!(header_with("jwk", "x"), ProofError::Field(_));
    let refused = verify(&forge(50, "{", &part(1)));
    assert_err!(refused, ProofError::Jws(JwsError::HeaderMalformed { .. }));
}

#[test]
fn malformed_claims_are_refused_and_unknown_ones_ignored() {
    let verify = |claims: &str| verify(&forge(50, &part(0), claims));
    for claim in ["jti", "htm", "htu", "ath", "iat"] {
        let missing = FieldError::Missing { claim };
        assert_eq!(verify(&without(&part(1), claim)), Err(missing.into()));
        for bad in each("[null, 1.5, []]") {
            assert_err!(claim_with(claim, bad), ProofError::Field(_));
        }
    }
    for len in [0, PROOF_JTI_BYTES_MAX + 1] {
        let refused = claim_with("jti", "j".repeat(len));
        assert_eq!(refused, Err(ProofError::JtiLength { len }));
    }
    assert_err!(verify("[]"), ProofError::Malformed { .. });
    assert_eq!(claim_with("nonce", "x"), Ok(()));
}

#[test]
fn text_that_is_not_one_compact_jws_is_refused() {
    let proof = proof_at(NOW_S, "j");
    let around = ["", ".", "..", "P.", "P=", "P,P", " P"].map(|bad| bad.replace('P', &proof));
    for bad in around.into_iter().chain([proof.replacen('.', "..", 1)]) {
        assert_err!(verify(&bad), ProofError::Jws(_) | ProofError::Signature);
    }
    let long = "a".repeat(PROOF_BYTES_MAX + 1);
    assert_err!(verify(&long), ProofError::TooLarge { .. });
}

#[test]
fn a_proof_is_for_one_method_url_and_certificate() {
    for method in ["put", "POST", "PUT "] {
        assert_err!(claim_with("htm", method), ProofError::Method { .. });
    }
    let refused = claim_with("ath", certificate_hash("another"));
    assert_err!(refused, ProofError::OtherCertificate);
    let request = |url: &str, proven: &str| {
        let proof = forge(50, &part(0), &with(&part(1), "htu", proven));
        verify_as(
            &ProofVerifier::default(),
            &proof,
            &bound_to(50),
            url,
            NOW_MS,
        )
    };
    for (part, equivalent) in [
        (".org", ".org:443"),
        ("https://files", "HTTPS://Files"),
        ("7", "7?x=1"),
        ("7", "7#x"),
    ] {
        let url = &URL.replace(part, equivalent);
        assert_eq!((request(URL, url), request(url, URL)), (Ok(()), Ok(())));
    }
    assert_eq!(request("https://a.org", "https://a.org:443/"), Ok(()));
    for (part, other) in [
        ("https", "http"),
        (".org", ".org:80"),
        ("7", ""),
        ("7", "7/"),
        ("/r", "/R"),
        ("/reports/7", ""),
    ] {
        let url = &URL.replace(part, other);
        assert_err!(request(URL, url), ProofError::Url { .. });
    }
    // A URL that cannot be compared matches nothing, not even itself.
    for url in ["https://x@a.org/7", "https:///7", "ftp://a.org/7", "/7", ""] {
        assert_err!(request(URL, url), ProofError::Url { .. });
        assert_err!(request(url, url), ProofError::Url { .. });
    }
}

#[test]
fn a_proof_must_be_dated_within_the_window() {
    let dated = |issued_at_s| verify(&proof_at(issued_at_s, "j"));
    assert_eq!((dated(NOW_S - 60), dated(NOW_S + 60)), (Ok(()), Ok(())));
    for issued_at_s in [0, NOW_S - 61, NOW_S + 61, u64::MAX >> 11] {
        assert_err!(dated(issued_at_s), ProofError::OutOfWindow { .. });
    }
    let narrow = ProofVerifier::new(1_000, 10);
    let at = |now_ms| verify_at(&narrow, &proof_at(NOW_S, "j"), now_ms);
    assert_err!(at(NOW_MS + 1_001), ProofError::OutOfWindow { .. });
    assert_eq!(at(NOW_MS + 1_000), Ok(()));
}

#[test]
fn a_key_can_use_each_jti_once() {
    let verifier = &ProofVerifier::default();
    let at = |issued_at_s, jti, now_ms| verify_at(verifier, &proof_at(issued_at_s, jti), now_ms);
    assert_eq!(at(NOW_S, "a", NOW_MS), Ok(()));
    for now_ms in [NOW_MS - 60_000, NOW_MS, NOW_MS + 60_000] {
        assert_err!(at(NOW_S, "a", now_ms), ProofError::Replayed);
    }
    assert_err!(at(NOW_S + 1, "a", NOW_MS), ProofError::Replayed);
    let other_key = holder_key(51).proof("PUT", URL, TOKEN, NOW_S, "a");
    assert!(verify_as(verifier, &other_key, &bound_to(51), URL, NOW_MS).is_ok());
    // A refused proof does not use up its jti.
    assert_err!(at(NOW_S, "b", 0), ProofError::OutOfWindow { .. });
    assert_eq!(at(NOW_S, "b", NOW_MS), Ok(()));
    // This proof evicts all earlier ones. Then the clock steps back.
    assert_eq!(at(NOW_S + 61, "c", NOW_MS + 61_000), Ok(()));
    assert_err!(at(NOW_S, "a", NOW_MS), ProofError::Replayed);
    assert_eq!(at(NOW_S + 1, "d", NOW_MS), Ok(()));
}

#[test]
fn a_full_replay_cache_refuses_new_proofs_until_an_entry_expires() {
    let verifier = &ProofVerifier::new(60_000, 2);
    let at = |issued_at_s, jti, now_ms| verify_at(verifier, &proof_at(issued_at_s, jti), now_ms);
    assert_eq!(at(NOW_S, "a", NOW_MS), Ok(()));
    assert_eq!(at(NOW_S + 1, "b", NOW_MS), Ok(()));
    let full = at(NOW_S + 1, "c", NOW_MS + 60_000);
    assert_err!(full, ProofError::ReplayCacheFull { entries: 2 });
    assert_err!(at(NOW_S, "a", NOW_MS + 60_000), ProofError::Replayed);
    assert_eq!(at(NOW_S + 1, "c", NOW_MS + 60_001), Ok(()));
    assert_err!(at(NOW_S + 1, "b", NOW_MS + 60_001), ProofError::Replayed);
}
