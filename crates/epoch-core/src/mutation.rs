//! Mutation tests for each kind of untrusted text. With bytes changed, inserted or removed, a valid
//! text must not verify, and must not cause a panic.

use proptest::prelude::*;

use crate::testing::*;
use crate::{
    CachedVerifier, Presented, ProofVerifier, SignedBundle, Statement, TextKind, Thumbprint, Trust,
    Verifier,
};

/// A position, how many bytes to remove there, and the bytes to insert.
type Splice = (prop::sample::Index, usize, Vec<u8>);

fn changes() -> impl Strategy<Value = Vec<Splice>> {
    // Insert mostly the formats' own characters, so that a mutation gets past the first check.
    let byte = prop::sample::select(b"aAzZ09-_.,={}[]\":\\ \x00\xff".to_vec());
    let bytes = prop::collection::vec(byte, 0..4);
    prop::collection::vec((any::<prop::sample::Index>(), 0..4_usize, bytes), 0..4)
}

/// Applies the changes. Invalid UTF-8 is replaced.
fn mutated(text: &str, changes: &[Splice]) -> String {
    let mut bytes = text.as_bytes().to_vec();
    for (at, taken, put) in changes {
        let at = at.index(bytes.len() + 1);
        let end = (at + taken).min(bytes.len());
        bytes.splice(at..end, put.iter().copied());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Mutates the payload and signs it again, as an attacker with a valid key could.
fn resigned(kind: TextKind, key_numbers: &[u8], payload: &str, changes: &[Splice]) -> String {
    let payload = mutated(payload, changes);
    // A payload that has become too long to sign is replaced by the empty one.
    let fits = payload.len() < 1_500;
    signed_by(key_numbers, kind, if fits { &payload } else { "" })
}

proptest! {
    #[test]
    fn changed_certificates_never_verify(changes in changes()) {
        let payload = payload();
        let text = token(&[1, 2], 42);
        let verifier = Verifier::pinned(trust());
        let cached = CachedVerifier::new(verifier.clone(), &[1; 16]);
        let changed = mutated(&text, &changes);
        let verdict = verifier.verify(&changed, NOW_MS);
        // Only the original text and each of its two parts are valid.
        let whole = text.split(',').chain([text.as_str()]).any(|valid| valid == changed);
        prop_assert_eq!(verdict.is_ok(), whole);
        prop_assert_eq!(cached.verify(&changed, NOW_MS).is_ok(), whole);
        let _verdict = verifier.verify(
            &resigned(TextKind::Certificate, &[1], &payload, &changes), NOW_MS,
        );
    }

    #[test]
    fn changed_bundles_are_never_adopted(changes in changes()) {
        let payload = bundle(1).to_json();
        let text = signed_by(&[ROOT], TextKind::Bundle, &payload);
        let changed = mutated(&text, &changes);
        let adopted = SignedBundle::parse(&changed)
            .is_ok_and(|signed| Trust::new(pin()).adopt(&[signed]).is_ok());
        prop_assert_eq!(adopted, changed == text);
        let resigned = resigned(TextKind::Bundle, &[ROOT], &payload, &changes);
        if let Ok(signed) = SignedBundle::parse(&resigned) {
            prop_assert_eq!(signed.to_text(), resigned);
            let mut trust = trust();
            let _verdict = trust.adopt(&[signed]);
            let again = Trust::from_json(pin(), trust.to_json().as_bytes());
            prop_assert_eq!(again, Ok(trust));
        }
        let stored = mutated(&trust().to_json(), &changes);
        let _verdict = Trust::from_json(pin(), stored.as_bytes());
    }

    #[test]
    fn changed_statements_never_verify(changes in changes()) {
        let text = max_future(500);
        let changed = mutated(&text, &changes);
        let verdict = Statement::verify(&changed, &pin(), NOW_MS);
        prop_assert_eq!(verdict.is_ok(), changed == text);
        let statement = Statement::verify(&text, &pin(), NOW_MS).unwrap();
        let resigned = resigned(TextKind::Statement, &[ROOT], &statement.to_json(), &changes);
        let _verdict = Statement::verify(&resigned, &pin(), NOW_MS);
    }

    #[test]
    fn changed_proofs_never_verify(changes in changes()) {
        let key = holder_key(50);
        let (certificate, text) = bound_certificate(key.thumbprint());
        let url = "https://files.example.org/7";
        let presented = Presented { certificate: &certificate, text: &text, method: "PUT", url };
        let proof = key.proof("PUT", url, &text, NOW_S, "jti-1");
        let verify = |proof: &str, presented| {
            ProofVerifier::default().verify(proof, presented, NOW_MS)
        };
        let changed = mutated(&proof, &changes);
        prop_assert_eq!(verify(&changed, presented).is_ok(), changed == proof);
        let url = &mutated(url, &changes);
        let _verdict = verify(&proof, Presented { url, ..presented });
        let _verdict = verify(&key.proof("PUT", url, &text, NOW_S, url), presented);
        let jwk = key.public_jwk().to_string();
        let _verdict = Thumbprint::of_jwk(mutated(&jwk, &changes).as_bytes());
    }
}
