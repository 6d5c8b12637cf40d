//! These tests cover bundles, offers and statements that a scenario script cannot build, and states
//! that no command can produce.

use std::sync::Arc;

use epoch_core::{
    Bundle, BundleKey, BundleTerms, ClusterId, Incarnation, KeyOffer, SignedBundle, StatementKind,
};
use uuid::Uuid;

use super::keys::{
    AGE_S, DONE, LIFE_S, NOW_S, ROOT, bundle_key, kid, offer, old_keys, signed, signing, statement,
    terms, verifying,
};
use super::machine::TestMachine;
use crate::commands::{OfferKey, PutStatement};
use crate::{Command, CommandError, Outcome, RETIRED_KEPT};

const BUNDLE_INVALID: Outcome = Outcome::Refused(CommandError::BundleInvalid);
const OTHER: Uuid = Uuid::from_u128(9);

/// Returns the keys of the first bundle, followed by `more`.
fn first_keys_and(more: impl IntoIterator<Item = BundleKey>) -> Vec<BundleKey> {
    let first = old_keys(&[(1, 1), (2, 2), (3, 3)]);
    first.into_iter().chain(more).collect()
}

#[test]
fn a_bundle_of_another_cluster_incarnation_or_root_is_refused() {
    let mut machine = TestMachine::with_bundle();
    let mut put = |signer, change: fn(&mut BundleTerms)| {
        let mut terms = terms(&machine.state, 2, NOW_S);
        change(&mut terms);
        let bundle = Bundle::new(terms, first_keys_and([])).unwrap();
        machine.put_bundle(signed(&bundle, &[signer]))
    };
    let outcomes = [
        put(ROOT, |terms| terms.cluster = ClusterId(OTHER)),
        put(ROOT, |terms| terms.incarnation = Incarnation(OTHER)),
        put(99, |terms| terms.root = verifying(99)),
    ];
    assert_eq!(outcomes, [BUNDLE_INVALID; 3]);
    assert_eq!(put(ROOT, |_| ()), DONE);
}

#[test]
fn a_due_bundle_with_swapped_signatures_is_refused() {
    let mut machine = TestMachine::with_bundle();
    machine.wall_ms += LIFE_S / 3 * 1_000;
    let due = machine.due().unwrap();
    let good = signed(&due, &[3, 1]);
    let [(one, by_one), (other, by_other)] = good.signatures()[..] else {
        panic!("{good:?}")
    };
    let swapped = SignedBundle::from_parts(due.to_json(), vec![(one, by_other), (other, by_one)]);
    assert_eq!(machine.put_bundle(swapped.unwrap().into()), BUNDLE_INVALID);
    assert_eq!(machine.put_bundle(good), DONE);
}

#[test]
fn a_majority_cannot_change_an_offered_key_or_let_it_sign_early() {
    let mut machine = TestMachine::with_bundle();
    machine.rotate(Some(1));
    machine.offer(1, 11, Some(1));
    for (node, number, since_s, outcome) in [
        (1, 11, 0, BUNDLE_INVALID),
        (1, 11, NOW_S, BUNDLE_INVALID),
        (2, 11, NOW_S + AGE_S, BUNDLE_INVALID),
        (1, 12, NOW_S + AGE_S, BUNDLE_INVALID),
        (1, 11, NOW_S + AGE_S, DONE),
    ] {
        let next = machine.next(first_keys_and([bundle_key(node, number, since_s)]));
        assert_eq!(machine.put_bundle(signed(&next, &[1, 2, 3])), outcome);
    }
}

#[test]
fn a_bundle_is_due_when_a_third_of_its_own_life_is_over() {
    let mut machine = TestMachine::new();
    // This bundle lasts a day, and its successors a month.
    let day = BundleTerms {
        expires_at_s: NOW_S + 86_400,
        ..terms(&machine.state, 1, NOW_S)
    };
    let bundle = Bundle::new(day, first_keys_and([])).unwrap();
    machine.put_bundle(signed(&bundle, &[ROOT]));
    let due_at = |s: u64| machine.state.due_bundle(NOW_S + s);
    assert_eq!(due_at(28_799), None);
    let next = due_at(28_800).unwrap();
    assert_eq!(next.terms().expires_at_s, NOW_S + 28_800 + LIFE_S);
    assert_eq!(next.keys(), bundle.keys());
    machine.wall_ms += 28_800_000;
    machine.renew(&[2, 3]);
    let due_at = |s: u64| machine.state.due_bundle(NOW_S + 28_800 + s);
    assert_eq!(due_at(LIFE_S / 3 - 1), None);
    assert!(due_at(LIFE_S / 3).is_some());
}

#[test]
fn an_offered_key_waits_for_room_in_a_full_bundle() {
    let mut machine = TestMachine::with_bundle();
    let filler = (40..68).map(|number| bundle_key(1, number, NOW_S));
    let full = machine.next(first_keys_and(filler.chain(old_keys(&[(4, 4)]))));
    machine.put_bundle(signed(&full, &[ROOT]));
    machine.rotate(Some(2));
    machine.offer(2, 12, Some(2));
    assert_eq!(machine.due(), None);

    machine.retire(40);
    let due = machine.due().unwrap();
    assert!(due.find(kid(12)).is_some() && due.find(kid(40)).is_none());
    assert_eq!(machine.renew(&[1, 2, 3]), DONE);
    assert_eq!(machine.due(), None);
}

#[test]
fn an_offer_for_another_cluster_or_incarnation_or_without_its_own_signature_is_refused() {
    let mut machine = TestMachine::with_bundle();
    machine.rotate(None);
    let cluster = machine.state.cluster_id();
    let incarnation = machine.state.incarnation();
    let whole = offer(&machine.state, 1, 11, Some(1));
    let (_, endorsement) = whole.to_text().split_once(',').unwrap();
    let of = |cluster, incarnation| signing(11).offer(cluster, incarnation, 1, Some(signing(1)));
    for bad in [
        of(ClusterId(OTHER), incarnation).unwrap(),
        of(cluster, Incarnation(OTHER)).unwrap(),
        KeyOffer::parse(endorsement).unwrap(),
    ] {
        let outcome = machine.one(Command::OfferKey(OfferKey {
            offer: Arc::new(bad),
        }));
        assert_eq!(outcome, Outcome::Refused(CommandError::OfferInvalid));
    }
    assert_eq!(machine.state.offered(1), None);
    assert_eq!(
        machine.one(Command::OfferKey(OfferKey { offer: whole })),
        DONE
    );
    assert_eq!(machine.state.offered(1), Some(kid(11)));
}

#[test]
fn a_malformed_statement_is_refused() {
    let mut machine = TestMachine::with_bundle();
    let validity = (NOW_S, NOW_S + 60);
    let good = statement(&machine.state, StatementKind::Clock, validity, ROOT);
    let mut put = |text| machine.one(Command::PutStatement(PutStatement { by: None, text }));
    for bad in [format!("{good}x"), String::new()] {
        assert_eq!(
            put(bad.into()),
            Outcome::Refused(CommandError::StatementInvalid)
        );
    }
    assert_eq!(put(good), DONE);
}

#[test]
fn retired_keys_are_forgotten_oldest_first_but_never_those_of_the_bundle() {
    let mut machine = TestMachine::with_bundle();
    machine.retire(3);
    let many = u8::try_from(RETIRED_KEPT).unwrap() + 5;
    for number in 30..30 + many {
        machine.wall_ms += 1;
        machine.offer(9, number, None);
        assert_eq!(machine.retire(number), DONE);
    }
    assert_eq!(machine.state.rows.retired.len(), RETIRED_KEPT);
    let kept = |number| machine.state.is_retired(kid(number));
    assert_eq!(
        [3, 30, 35, 36, 37].map(kept),
        [true, false, false, true, true]
    );
}
