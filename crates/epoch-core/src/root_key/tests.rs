//! The root key's file, and what the key signs.

use super::*;
use crate::Trust;
use crate::testing::*;

const TERMS: FirstTerms = FirstTerms {
    issued_at_s: NOW_S,
    lifetime_s: 3600,
    max_age_s: 600,
};

fn root() -> RootKey {
    RootKey::from_seed(cluster(), incarnation(1), &[ROOT; 32]).unwrap()
}

fn read(content: &str) -> Result<RootKey, RootKeyFileError> {
    RootKey::from_json(content.as_bytes())
}

#[test]
fn the_file_round_trips_and_the_key_is_never_shown() {
    let written = root().to_json().unwrap();
    let again = read(&written).unwrap();
    assert_eq!((again.pin(), again.incarnation()), (pin(), incarnation(1)));
    assert_eq!(again.to_json().unwrap(), written);
    // Every byte of the secret is 100, which is "ZGRk" in base64.
    assert!(written.contains("ZGRkZGRk"));
    let shown = format!("{again:?}");
    assert!(!shown.contains("ZGRk") && !shown.contains("100, 100"));
}

#[test]
fn a_malformed_file_is_refused_without_revealing_the_key() {
    let file = &root().to_json().unwrap();
    let private = encode(signing_key(ROOT).to_pkcs8().unwrap());
    let wrong = [
        with(file, "private_key", format!("{private}=")),
        with(file, "private_key", 7),
        with(file, "cluster_id", cluster().to_string().to_uppercase()),
        with(file, "incarnation", "x"),
        with(file, "more", 1),
        with(file, "format", "1"),
    ];
    for bad in wrong.iter().chain(&MEMBERS.map(|name| without(file, name))) {
        assert_err!(read(bad), RootKeyFileError::Field(_));
    }
    let later = read(&with(file, "format", 2));
    assert_err!(later, RootKeyFileError::Format { found: 2 });
    let cut = read(&with(file, "private_key", &private[..40]));
    assert_err!(cut, RootKeyFileError::Key(_));
    assert!(!cut.unwrap_err().to_string().contains(&private[..40]));
    let twice = file.replace('{', r#"{"format":1,"#);
    assert_err!(read(&twice), RootKeyFileError::Malformed);
    let long = " ".repeat(ROOT_KEY_BYTES_MAX + 1);
    assert_err!(read(&long), RootKeyFileError::TooLarge { .. });
}

#[test]
fn it_signs_first_and_next_bundles_and_statements() {
    let root = root();
    let keys = bundle_keys(&[(4, 4)]);
    let first = root.sign_first(TERMS, bundle(1).keys().to_vec());
    assert_eq!(first, Ok(signed_bundle(&[ROOT], &bundle(1))));
    let next = bundle(1).next(NOW_S + 60, keys.clone()).unwrap();
    let signed = root.sign_next(&bundle(1), NOW_S + 60, keys);
    assert_eq!(signed, Ok(signed_bundle(&[ROOT], &next)));
    let signed = root.sign_statement(validity(), StatementKind::Clock);
    assert_eq!(signed, Ok(statement(StatementKind::Clock, validity())));
}

#[test]
fn it_signs_for_no_other_pin_and_no_earlier_incarnation() {
    let keys = || bundle_keys(&[(1, 1)]);
    let sign_next = |root: &RootKey| root.sign_next(&bundle(1), NOW_S, keys());
    for (cluster, key_number) in [(cluster(), 101), (other_cluster(), ROOT)] {
        let other = RootKey::from_seed(cluster, incarnation(1), &[key_number; 32]).unwrap();
        assert_err!(sign_next(&other), RootKeyError::OtherPin { .. });
    }
    let restored = root().for_new_incarnation(incarnation(2)).unwrap();
    assert_err!(sign_next(&restored), RootKeyError::IncarnationVoid { .. });
    for number in [1, 2] {
        let again = read(&restored.to_json().unwrap()).unwrap();
        let refused = again.for_new_incarnation(incarnation(number));
        assert_err!(refused, RootKeyError::IncarnationNotNew { .. });
    }
    let first = restored.sign_first(TERMS, keys()).unwrap();
    assert_eq!(first.bundle().terms().incarnation, incarnation(2));
    assert_eq!(Trust::new(pin()).adopt(&[first]), Ok(true));
}
