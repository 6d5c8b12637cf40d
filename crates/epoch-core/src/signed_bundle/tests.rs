//! Who must sign a bundle.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::BundleTerms;
use crate::testing::*;

fn next() -> Bundle {
    let keys = bundle_keys(&[(1, 1), (2, 2), (3, 3), (4, 4)]);
    bundle(1).next(NOW_S + 60, keys).unwrap()
}

/// Whether `offered`, signed by these keys, may follow `current`.
fn follows(key_numbers: &[u8], offered: &Bundle, current: &Bundle) -> Result<(), TrustError> {
    signed_bundle(key_numbers, offered).check_successor(current, &pin().root)
}

/// Whether [`next`], with changed terms, may follow bundle 1.
fn changed(key_numbers: &[u8], change: impl FnOnce(&mut BundleTerms)) -> Result<(), TrustError> {
    follows(key_numbers, &with_terms(&next(), change), &bundle(1))
}

#[test]
fn a_signed_bundle_round_trips_as_text_and_as_parts() {
    let text = signed_by(&[1, 3], TextKind::Bundle, &bundle(1).to_json());
    let signed = SignedBundle::parse(&text).unwrap();
    assert_eq!((signed.to_text(), signed.bundle()), (text, &bundle(1)));
    let from = |signatures| SignedBundle::from_parts(signed.payload().to_owned(), signatures);
    assert_eq!(from(signed.signatures().to_vec()), Ok(signed.clone()));
    let first @ (kid, _) = signed.signatures()[0];
    assert_eq!(from(vec![]), Err(JwsError::NoSignature.into()));
    assert_eq!(from(vec![first; 2]), Err(JwsError::KeyTwice { kid }.into()));
    assert_eq!(from(vec![first; 10]), Err(JwsError::TooManyParts.into()));
    assert!(SignedBundle::from_parts("{}".to_owned(), vec![first]).is_err());
}

#[test]
fn a_text_that_could_not_be_rebuilt_from_its_parts_is_refused() {
    let kid = pin().root.id();
    let payload = bundle(1).to_json();
    let header = format!(r#"{{"typ":"epoch-bundle+jwt","alg":"EdDSA","kid":"{kid}"}}"#);
    let reordered = forge(ROOT, &header, &payload);
    assert_err!(SignedBundle::parse(&reordered), BundleError::HeaderUnusual);
    let short = with_signature_of(&signed_by(&[ROOT], TextKind::Bundle, &payload), ".AA");
    assert_err!(SignedBundle::parse(&short), BundleError::Jws(_));
}

#[test]
fn only_the_pinned_root_can_begin_a_chain() {
    let root = &pin().root;
    let other = &public_key(101);
    let first = |key_numbers: &[u8]| signed_bundle(key_numbers, &bundle(1)).check_first(root);
    assert_eq!(first(&[ROOT]), Ok(()));
    assert_err!(first(&[1, 2, 3]), TrustError::NotRootSigned { .. });
    assert_err!(first(&[ROOT, 1]), TrustError::UnknownSigner { .. });
    let signed = signed_bundle(&[ROOT], &bundle(1));
    assert_err!(damaged(&signed).check_first(root), TrustError::Jws(_));
    assert_err!(signed.check_first(other), TrustError::OtherRoot { .. });
    let names_other = signed_bundle(&[ROOT], &with_terms(&next(), |t| t.root = other.clone()));
    assert_err!(names_other.check_first(root), TrustError::OtherRoot { .. });
}

#[test]
fn the_root_may_sign_any_newer_bundle() {
    for key_numbers in [&[ROOT][..], &[ROOT, 1]] {
        let all = |t: &mut BundleTerms| (t.sequence, t.lifetime_s, t.max_age_s) = (40, 7200, 60);
        assert_eq!(changed(key_numbers, all), Ok(()));
    }
    let restored = with_terms(&bundle(1), |t| t.incarnation = incarnation(2));
    assert_eq!(follows(&[ROOT], &restored, &next()), Ok(()));
    for current in [&next(), &restored] {
        let refused = follows(&[ROOT], &next(), current);
        assert_err!(refused, TrustError::NotNewer { .. });
    }
}

#[test]
fn a_majority_of_the_current_nodes_may_sign_the_next_bundle() {
    let current = bundle_of(&[(1, 1), (1, 5), (2, 2), (3, 3)]);
    let by = |key_numbers: &[u8]| follows(key_numbers, &next(), &current);
    assert_eq!((by(&[1, 2]), by(&[3, 1, 5])), (Ok(()), Ok(())));
    let found = 1;
    let needed = 2;
    assert_eq!(by(&[1, 5]), Err(TrustError::TooFewNodes { found, needed }));
    // Key 4 is only in the new bundle.
    assert_err!(by(&[1, 2, 4]), TrustError::UnknownSigner { .. });
    let damaged = damaged(&signed_bundle(&[1, 2, 3], &next()));
    let refused = damaged.check_successor(&current, &pin().root);
    assert_err!(refused, TrustError::Jws(_));
}

#[test]
fn nodes_may_change_only_keys_and_dates() {
    let nodes = &[1, 2, 3][..];
    let changes: [fn(&mut BundleTerms); 4] = [
        |terms| terms.lifetime_s += 1,
        |terms| terms.max_age_s += 1,
        |terms| terms.expires_at_s += 1,
        |terms| (terms.issued_at_s, terms.expires_at_s) = (NOW_S - 1, NOW_S + 3599),
    ];
    for change in changes {
        assert_err!(changed(nodes, change), TrustError::TermsChanged { .. });
    }
    for sequence in [1, 3, 4] {
        let refused = changed(nodes, |terms| terms.sequence = sequence);
        assert_err!(refused, TrustError::NotNext { .. });
    }
    for (number, sequence) in [(0, 2), (2, 2), (2, 1)] {
        let refused = changed(nodes, |t| {
            t.incarnation = incarnation(number);
            t.sequence = sequence;
        });
        assert_err!(refused, TrustError::NotRootSigned { .. });
    }
    for key_numbers in [nodes, &[ROOT]] {
        let refused = changed(key_numbers, |terms| terms.cluster = other_cluster());
        assert_err!(refused, TrustError::OtherCluster { .. });
        let refused = changed(key_numbers, |terms| terms.root = public_key(101));
        assert_err!(refused, TrustError::OtherRoot { .. });
    }
}

proptest! {
    /// A successor is valid if and only if a majority of the nodes has signed it, and nobody else.
    #[test]
    fn exactly_majorities_make_a_successor(
        nodes in 1_u8..=9, signers in prop::collection::btree_set(1_u8..=10, 1..=9),
    ) {
        let keys: Vec<_> = (1..=nodes).map(|n| (u64::from(n), n)).collect();
        let current = bundle_of(&keys);
        let offered = current.next(NOW_S, bundle_keys(&[(1, 40)])).unwrap();
        let key_numbers: Vec<u8> = signers.iter().copied().collect();
        let verdict = follows(&key_numbers, &offered, &current);
        let members: BTreeSet<u8> = (1..=nodes).collect();
        let expected = signers.is_subset(&members) && signers.len() * 2 > usize::from(nodes);
        prop_assert_eq!(verdict.is_ok(), expected);
    }
}
