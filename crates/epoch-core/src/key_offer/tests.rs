use super::*;
use crate::fields::FieldError;
use crate::testing::*;

/// The payload that offers key 20 for `node`.
fn payload(node: NodeId) -> String {
    KeyOffer::payload(cluster(), incarnation(1), node, &public_key(20))
}

fn parse(signers: &[u8], payload: &str) -> Result<KeyOffer, BundleError> {
    KeyOffer::parse(&signed_by(signers, TextKind::KeyOffer, payload))
}

/// Checks an offer against a bundle in which nodes 1 to 3 have keys 1 to 3.
fn check(signers: &[u8], payload: &str) -> Result<bool, OfferError> {
    parse(signers, payload).unwrap().check(&bundle(1), |_| true)
}

#[test]
fn an_offer_names_its_node_and_key_and_round_trips_as_text() {
    let offer = |endorser| signing_key(20).offer(cluster(), incarnation(1), 2, endorser);
    let endorser = signing_key(2);
    let made = offer(Some(&endorser)).unwrap();
    assert_eq!((made.node(), made.key()), (2, &public_key(20)));
    assert_eq!(KeyOffer::parse(made.to_text()), Ok(made.clone()));
    assert_eq!(Ok(made), parse(&[20, 2], &payload(2)));
    assert_eq!(offer(None), parse(&[20], &payload(2)));
}

#[test]
fn only_a_trusted_key_of_the_same_node_endorses_an_offer() {
    assert_eq!(check(&[20, 2], &payload(2)), Ok(true));
    assert_eq!(check(&[2, 20], &payload(2)), Ok(true));
    assert_eq!(check(&[20], &payload(2)), Ok(false));
    assert_eq!(check(&[20], &payload(9)), Ok(false));
    let offer = parse(&[20, 2], &payload(2)).unwrap();
    let untrusted = offer.check(&bundle(1), |kid| kid != public_key(2).id());
    assert_eq!(untrusted, Ok(false));
    for (node, signer) in [(2, 1), (2, 3), (2, 30), (9, 2)] {
        for signers in [&[20, signer][..], &[signer, 20], &[signer]] {
            let kid = public_key(signer).id();
            let unknown = OfferError::UnknownSigner { kid, node };
            assert_eq!(check(signers, &payload(node)), Err(unknown));
        }
    }
}

#[test]
fn the_offered_key_must_sign_and_every_signature_must_verify() {
    assert_err!(check(&[2], &payload(2)), OfferError::NotPossessed { .. });
    for signers in [[20, 2], [2, 20]] {
        let signed = |node| signed_by(&signers, TextKind::KeyOffer, &payload(node));
        let offer = KeyOffer::parse(&with_signature_of(&signed(2), &signed(3))).unwrap();
        assert_err!(offer.check(&bundle(1), |_| true), OfferError::Jws(_));
    }
}

#[test]
fn an_offer_is_valid_only_in_its_cluster_and_incarnation() {
    let check = |claim, value: String| check(&[20, 2], &with(&payload(2), claim, value));
    let refused = check("iss", issuer(other_cluster()));
    assert_err!(refused, OfferError::OtherCluster { .. });
    let refused = check("incarnation", incarnation(2).to_string());
    assert_err!(refused, OfferError::OtherIncarnation { .. });
}

#[test]
fn malformed_offers_are_refused() {
    let json = &payload(2);
    for claim in ["iss", "incarnation", "node", "x"] {
        let missing = FieldError::Missing { claim };
        assert_eq!(parse(&[20], &without(json, claim)), Err(missing.into()));
        for bad in each(r#"["epochd:x", "2", "AAAA", 0, 9007199254740992]"#) {
            assert!(parse(&[20], &with(json, claim, bad)).is_err(), "{claim}");
        }
    }
    assert_err!(parse(&[20], &with(json, "more", 1)), BundleError::Field(_));
    assert_err!(parse(&[20], "[]"), BundleError::Malformed { .. });
    for text in [&signed_by(&[20], TextKind::Bundle, json), ""] {
        assert_err!(KeyOffer::parse(text), BundleError::Jws(_));
    }
}
