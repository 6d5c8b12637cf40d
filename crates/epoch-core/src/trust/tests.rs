//! Adopting bundles and statements, and storing them.

use super::*;
use crate::testing::*;
use crate::{TextKind, Validity};

/// Returns bundle 1, which the root key signs, and four successors, which nodes 1 and 2 sign.
fn chain() -> Vec<SignedBundle> {
    let mut chain = vec![signed_bundle(&[ROOT], &bundle(1))];
    for n in 1..5_u64 {
        let last = chain[chain.len() - 1].bundle();
        let next = last.next(NOW_S + n * 60, last.keys().to_vec()).unwrap();
        chain.push(signed_bundle(&[1, 2], &next));
    }
    chain
}

/// The root-signed first bundle of a later incarnation.
fn restored() -> SignedBundle {
    let bundle = with_terms(&bundle(1), |terms| terms.incarnation = incarnation(2));
    signed_bundle(&[ROOT], &bundle)
}

fn parse(stored: &str) -> Result<Trust, StoredTrustError> {
    Trust::from_json(pin(), stored.as_bytes())
}

#[test]
fn newer_bundles_are_adopted_and_a_rollback_is_refused() {
    let chain = chain();
    let mut trust = Trust::new(pin());
    assert_eq!(trust.adopt(&chain[..3]), Ok(true));
    assert_eq!(trust.bundle(), Some(chain[2].bundle()));
    assert_eq!(trust.adopt(&chain[..3]), Ok(false));
    assert_eq!(trust.adopt(&chain[2..3]), Ok(false));
    assert_eq!(trust.adopt(&chain), Ok(true));
    for earlier in [&chain[..1], &chain[..4], &chain[2..4]] {
        assert_err!(trust.adopt(earlier), TrustError::Rollback { .. });
    }
    assert_eq!(trust.bundle(), Some(chain[4].bundle()));
    assert_eq!(trust.adopt(&[restored()]), Ok(true));
    // An earlier incarnation ranks lower whatever its sequence number, even if the root signed it.
    for earlier in [&chain[..], &[signed_bundle(&[ROOT], &bundle(99))]] {
        assert_err!(trust.adopt(earlier), TrustError::Rollback { .. });
    }
    assert_eq!(trust.bundle(), Some(restored().bundle()));
}

#[test]
fn trust_begins_with_a_root_signed_bundle_of_the_pinned_cluster() {
    let mut trust = Trust::new(pin());
    assert_err!(trust.adopt(&[]), TrustError::EmptyChain);
    assert_err!(trust.adopt(&chain()[1..]), TrustError::NotRootSigned { .. });
    let cluster = other_cluster();
    let mut trust = Trust::new(Pin { cluster, ..pin() });
    assert_err!(trust.adopt(&chain()), TrustError::OtherCluster { .. });
    assert_eq!(trust.bundle(), None);
}

const NEW_ROOT: u8 = 101;

fn both_pins() -> Pins {
    Pins::from(pin()).followed_by(pin_of(NEW_ROOT)).unwrap()
}

/// A bundle that names the new root key, signed by these keys.
fn under_new_root(signers: &[u8], sequence: u64) -> [SignedBundle; 1] {
    let bundle = with_terms(&bundle(sequence), |terms| {
        terms.root = public_key(NEW_ROOT);
    });
    [signed_bundle(signers, &bundle)]
}

#[test]
fn a_later_pin_outranks_whatever_the_old_root_key_has_signed_or_signs() {
    let mut trust = Trust::new(both_pins());
    assert_eq!(trust.adopt(&[restored()]), Ok(true));
    assert_eq!(trust.adopt(&under_new_root(&[NEW_ROOT], 6)), Ok(true));
    assert_eq!(*trust.pins(), pin_of(NEW_ROOT).into());
    // A restart with the same settings does not bring the old pin back.
    let reloaded = Trust::from_json_with_pins(both_pins(), trust.to_json().as_bytes());
    assert_eq!(reloaded.as_ref(), Ok(&trust));
    for by_old_key in [restored(), signed_bundle(&[ROOT], &bundle(7))] {
        assert_err!(trust.adopt(&[by_old_key]), TrustError::OtherRoot { .. });
    }
}

#[test]
fn only_a_listed_key_can_become_the_root_key_and_only_by_its_own_signature() {
    let mut single = Trust::new(pin());
    single.adopt(&chain()).unwrap();
    let mut both = single.clone().repinned(both_pins());
    assert_eq!(both.bundle(), single.bundle());
    let genuine = under_new_root(&[NEW_ROOT], 6);
    assert_err!(single.adopt(&genuine), TrustError::OtherRoot { .. });
    let before = both.clone();
    let [genuine] = genuine;
    for forged in [
        under_new_root(&[ROOT], 6),
        under_new_root(&[1, 2, 3], 6),
        [damaged(&genuine)],
    ] {
        assert!(both.adopt(&forged).is_err());
        assert_eq!(both, before);
    }
}

#[test]
fn stored_trust_of_a_pin_that_the_owner_has_dropped_is_not_used() {
    let mut old = Trust::new(pin());
    old.adopt(&chain()).unwrap();
    let load = |pin: Pin| Trust::from_json_with_pins(pin.into(), old.to_json().as_bytes());
    assert_eq!(load(pin_of(NEW_ROOT)), Ok(Trust::new(pin_of(NEW_ROOT))));
    let cluster = other_cluster();
    assert_err!(
        load(Pin { cluster, ..pin() }),
        StoredTrustError::OtherPin { .. }
    );
}

#[test]
fn two_validly_signed_bundles_of_one_rank_are_a_fork() {
    let chain = chain();
    let mut trust = Trust::new(pin());
    trust.adopt(&chain[..2]).unwrap();
    let other = bundle(1).next(NOW_S + 60, bundle_keys(&[(1, 1)])).unwrap();
    let onward = other.next(NOW_S + 120, other.keys().to_vec()).unwrap();
    let fork = [signed_bundle(&[1, 2], &other), signed_bundle(&[1], &onward)];
    let rank = other.rank();
    assert_eq!(trust.adopt(&fork[..1]), Err(TrustError::Fork { rank }));
    assert_eq!(trust.adopt(&fork), Err(TrustError::Fork { rank }));
    assert_err!(trust.adopt(&[damaged(&fork[0])]), TrustError::Jws(_));
    let other_signers = signed_bundle(&[2, 3], chain[1].bundle());
    assert_eq!(trust.adopt(&[other_signers]), Ok(false));
}

#[test]
fn a_chain_is_adopted_whole_or_not_at_all() {
    let mut chain = chain();
    let mut adopted = trust();
    chain[3] = signed_bundle(&[1], chain[3].bundle());
    assert_err!(adopted.adopt(&chain), TrustError::TooFewNodes { .. });
    assert_eq!(adopted, trust());
}

#[test]
fn only_the_root_can_bridge_a_gap() {
    let mut chain = chain();
    let mut trust = trust();
    assert_err!(trust.adopt(&chain[2..]), TrustError::NotNext { .. });
    chain[2] = signed_bundle(&[ROOT], chain[2].bundle());
    assert_eq!(trust.adopt(&chain[2..]), Ok(true));
    assert_eq!(trust.bundle(), Some(chain[4].bundle()));
}

#[test]
fn the_latest_statement_applies_until_it_expires() {
    let mut trust = trust();
    let end_ms = NOW_MS + 100_000;
    assert_eq!(trust.max_future_ms(NOW_MS), None);
    for (issued_at_s, jti, seconds, adopted, bound_ms) in [
        (NOW_S, "b", 500, true, 500_000),
        (NOW_S - 1, "c", 900, false, 500_000),
        (NOW_S, "a", 900, false, 500_000),
        (NOW_S, "b", 500, false, 500_000),
        (NOW_S + 1, "a", 300, true, 300_000),
    ] {
        let validity = Validity {
            issued_at_s,
            expires_at_s: NOW_S + 100,
            jti: jti.to_owned(),
        };
        let text = statement(StatementKind::MaxFuture { seconds }, validity);
        let late = trust.adopt_statement(&text, end_ms);
        assert_err!(late, StatementError::Expired { .. });
        assert_eq!(trust.adopt_statement(&text, NOW_MS), Ok(adopted));
        assert_eq!(trust.max_future_ms(end_ms - 1), Some(bound_ms));
    }
    assert_eq!(trust.max_future_ms(end_ms), None);
    let refused = trust.adopt_statement(&statement(StatementKind::Clock, validity()), NOW_MS);
    assert_err!(refused, StatementError::ForTheCluster);
}

#[test]
fn the_stored_form_round_trips_from_the_empty_to_the_largest_trust() {
    let keys = |count: u8| {
        (0..count)
            .map(|n| (u64::from(n % 9) + 1, n))
            .collect::<Vec<_>>()
    };
    let first = bundle_of(&keys(9));
    let next = first.next(NOW_S, bundle_keys(&keys(32))).unwrap();
    let all_nodes: Vec<_> = (0..9).collect();
    let mut trust = Trust::new(pin());
    for signed in [
        signed_bundle(&[ROOT], &first),
        signed_bundle(&all_nodes, &next),
    ] {
        assert_eq!(parse(&trust.to_json()), Ok(trust.clone()));
        trust.adopt(&[signed]).unwrap();
    }
    trust.adopt_statement(&max_future(1), NOW_MS).unwrap();
    assert_eq!(parse(&trust.to_json()), Ok(trust));
}

#[test]
fn a_changed_stored_form_is_refused() {
    let stored = &trust().to_json();
    let changed = |name, text: &str| parse(&with(stored, name, text));
    let refused = changed("format", "epochd-trust-2");
    assert_err!(refused, StoredTrustError::Malformed { .. });
    assert_err!(changed("more", "x"), StoredTrustError::Field(_));
    assert_err!(
        parse(&with(stored, "bundle", 1)),
        StoredTrustError::Field(_)
    );
    assert_err!(parse("{}"), StoredTrustError::Field(_));
    assert_err!(changed("bundle", "x"), StoredTrustError::Bundle(_));
    assert_err!(changed("pin", "x"), StoredTrustError::OtherPin { .. });
    let refused = changed("statement", &signed_by(&[1], TextKind::Statement, "{}"));
    assert_err!(refused, StoredTrustError::Statement(_));
    // Signatures by the root and by the bundle's own keys can be verified without its predecessor.
    let [by_root, by_node] =
        [ROOT, 2].map(|key_number| damaged(&signed_bundle(&[key_number], &bundle(2))));
    let foreign = with_terms(&bundle(1), |terms| terms.cluster = other_cluster());
    for bad in [by_root, by_node, signed_bundle(&[ROOT], &foreign)] {
        let refused = changed("bundle", &bad.to_text());
        assert_err!(refused, StoredTrustError::Trust(_));
    }
    let long = " ".repeat(TRUST_BYTES_MAX + 1);
    assert_err!(parse(&long), StoredTrustError::TooLarge { .. });
}
