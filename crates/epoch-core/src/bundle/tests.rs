//! The bounds of a bundle, and its payload.

use super::*;
use crate::testing::*;

const MAX: u64 = EPOCH_EXCLUSIVE_MAX;

fn parse(payload: &str) -> Result<Bundle, BundleError> {
    Bundle::from_json(payload.as_bytes())
}

/// Returns one key for each node from 1 to `count`.
fn nodes(count: u8) -> Vec<(u64, u8)> {
    (1..=count).map(|node| (node.into(), node)).collect()
}

/// This checks only the round trip. The golden vectors fix the payload's exact bytes.
#[test]
fn the_payload_round_trips_and_does_not_depend_on_the_order_of_keys() {
    let reversed = bundle_of(&[(3, 3), (2, 2), (1, 1)]).to_json();
    assert_eq!(reversed, bundle(1).to_json());
    assert_eq!(parse(&reversed), Ok(bundle(1)));
}

#[test]
fn the_largest_bundle_fits_the_size_limit_and_has_no_successor() {
    let nodes: Vec<_> = (0..32_u8)
        .map(|n| (MAX - 1 - u64::from(n % 9), n))
        .collect();
    let mut terms = bundle_terms(MAX - 1);
    let mut keys = bundle_keys(&nodes);
    keys.iter_mut().for_each(|key| key.since_s = MAX - 1);
    terms.expires_at_s = MAX - 1;
    let next = Bundle::new(terms, keys.clone()).unwrap().next(NOW_S, keys);
    assert_err!(next, BundleError::OutOfBounds { value: MAX, .. });
}

#[test]
fn terms_out_of_bounds_are_refused() {
    let with = |change: &dyn Fn(&mut BundleTerms)| {
        let mut terms = bundle_terms(7);
        change(&mut terms);
        Bundle::new(terms, bundle_keys(&nodes(3)))
    };
    let check = |name, values: &[u64], set: fn(&mut BundleTerms, u64)| {
        for &bad in values {
            let Err(BundleError::OutOfBounds { claim, value, .. }) = with(&|t| set(t, bad)) else {
                panic!("{name} {bad}");
            };
            assert_eq!((claim, value), (name, bad));
        }
    };
    check("sequence", &[0, MAX], |t, n| t.sequence = n);
    check("iat", &[MAX], |t, n| t.issued_at_s = n);
    check("exp", &[MAX], |t, n| t.expires_at_s = n);
    let ten_years_s = 3_653 * 86_400;
    check("lifetime", &[9, ten_years_s + 1], |t, n| t.lifetime_s = n);
    check("max_age", &[0, 86_401], |t, n| t.max_age_s = n);
    let aged = |max_age_s| with(&|t| (t.lifetime_s, t.max_age_s) = (10, max_age_s));
    assert!(aged(9).is_ok());
    assert_err!(aged(10), BundleError::AgeNotBelowLifetime { .. });
    let empty = with(&|t| t.expires_at_s = t.issued_at_s);
    assert_err!(empty, BundleError::ValidityEmpty { .. });
}

#[test]
fn keys_out_of_bounds_are_refused() {
    let new = |keys: &[(u64, u8)]| Bundle::new(bundle_terms(7), bundle_keys(keys));
    assert_err!(new(&[]), BundleError::KeyCount { count: 0 });
    assert_err!(new(&nodes(33)), BundleError::KeyCount { count: 33 });
    assert_err!(new(&nodes(10)), BundleError::TooManyNodes { count: 10 });
    assert_err!(new(&[(1, 1), (2, 1)]), BundleError::KeyTwice { .. });
    assert_err!(new(&[(1, 1), (2, ROOT)]), BundleError::RootAmongKeys);
    assert_err!(new(&[(0, 1)]), BundleError::OutOfBounds { .. });
    assert_err!(new(&[(MAX, 1)]), BundleError::OutOfBounds { .. });
    let mut keys = bundle_keys(&[(1, 1)]);
    keys[0].since_s = MAX;
    assert_err!(bundle(7).next(NOW_S, keys), BundleError::OutOfBounds { .. });
}

#[test]
fn the_next_bundle_changes_only_sequence_dates_and_keys() {
    let next = |issued_at_s| bundle(7).next(issued_at_s, bundle_keys(&[(1, 4)]));
    let mut expected = bundle_terms(8);
    expected.issued_at_s = NOW_S + 60;
    expected.expires_at_s = NOW_S + 3660;
    assert_eq!(next(NOW_S + 60).unwrap().terms(), &expected);
    assert!(next(NOW_S).unwrap().rank() > bundle(7).rank());
    assert_err!(next(NOW_S - 1), BundleError::IssuedBefore { .. });
}

#[test]
fn keys_are_found_by_node_and_by_id_and_each_node_counts_once() {
    let bundle = bundle_of(&[(5, 1), (5, 2), (6, 3), (7, 4)]);
    let id = |key_number| signing_key(key_number).id();
    assert_eq!(bundle.find(id(2)).map(|key| key.node), Some(5));
    assert_eq!(bundle.find(id(9)), None);
    let of_five: BTreeSet<_> = bundle.keys_of(5).map(|key| key.key.id()).collect();
    assert_eq!(of_five, BTreeSet::from([id(1), id(2)]));
    assert_eq!(bundle.nodes(), BTreeSet::from([5, 6, 7]));
    assert_eq!(bundle.nodes_among([id(1), id(2), id(9)]), 1);
    assert_eq!(bundle.nodes_among([id(1), id(3)]), 2);
    let majorities = [1, 2, 3, 4, 5, 9].map(|count| bundle_of(&nodes(count)).majority());
    assert_eq!((bundle.majority(), majorities), (2, [1, 2, 2, 3, 3, 5]));
}

#[test]
fn missing_unknown_and_malformed_members_are_refused() {
    let json = &bundle(7).to_json();
    for path in payload::MEMBERS
        .into_iter()
        .chain(["keys.0.node", "keys.0.x", "keys.0.since"])
    {
        let missing = parse(&without(json, path));
        assert_err!(missing, BundleError::Field(FieldError::Missing { .. }));
        for bad in each(r#"[null, -1, 1.5, {}, "1", [1], "epochd:"]"#) {
            let refused = parse(&with(json, path, bad));
            assert_err!(refused, BundleError::Field(FieldError::Malformed { .. }));
        }
    }
    for path in ["more", "keys.1.more"] {
        let refused = parse(&with(json, path, 1));
        assert_err!(refused, BundleError::Field(FieldError::Unknown { .. }));
    }
    let upper_case = json.replace("epochd:018f", "epochd:018F");
    assert_err!(parse(&upper_case), BundleError::Field(_));
    assert_err!(parse(&with(json, "keys.0.node", 9)), BundleError::KeyOrder);
    let twice = json.replacen('{', r#"{"sequence":8,"#, 1);
    assert_err!(parse(&twice), BundleError::Malformed { .. });
    let long = " ".repeat(BUNDLE_BYTES_MAX + 1);
    assert_err!(parse(&long), BundleError::TooLarge { .. });
}
