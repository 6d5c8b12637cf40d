//! This file tests each check of a statement. The payload's exact bytes are tested by the golden
//! vectors.

use super::*;
use crate::testing::*;

fn verify(text: &str) -> Result<Statement, StatementError> {
    Statement::verify(text, &pin(), NOW_MS)
}

fn payload() -> String {
    verify(&max_future(500)).unwrap().to_json()
}

#[test]
fn a_signed_statement_verifies_with_its_content() {
    let seconds = MAX_FUTURE_S_MAX;
    for kind in [StatementKind::Clock, StatementKind::MaxFuture { seconds }] {
        let verified = verify(&statement(kind, validity())).unwrap();
        assert_eq!((verified.cluster(), verified.kind()), (cluster(), kind));
        assert_eq!(verified.validity(), &validity());
    }
}

#[test]
fn a_statement_is_valid_from_its_issue_less_the_skew_until_its_expiry() {
    let at = |now_ms| Statement::verify(&max_future(500), &pin(), now_ms);
    let end_ms = (NOW_S + 3600) * 1_000;
    assert!(at(NOW_MS - 30_000).is_ok() && at(end_ms - 1).is_ok());
    assert_err!(at(NOW_MS - 30_001), StatementError::IssuedInFuture { .. });
    assert_err!(at(end_ms), StatementError::Expired { .. });
}

#[test]
fn the_root_must_be_the_only_signer() {
    for key_numbers in [&[1][..], &[ROOT, 1], &[1, ROOT]] {
        let refused = verify(&signed_by(key_numbers, TextKind::Statement, &payload()));
        assert_err!(refused, StatementError::NotRootSigned { .. });
    }
    let refused = verify(&with_signature_of(&max_future(500), &max_future(501)));
    assert_err!(refused, StatementError::Jws(JwsError::Signature { .. }));
    for kind in [TextKind::Certificate, TextKind::Bundle] {
        let refused = verify(&signed_by(&[ROOT], kind, &payload()));
        assert_err!(refused, StatementError::Jws(JwsError::Type { .. }));
    }
}

#[test]
fn malformed_statements_are_refused() {
    let json = &payload();
    let verify = |payload: String| verify(&signed_by(&[ROOT], TextKind::Statement, &payload));
    for claim in "iss iat exp jti statement statement.kind statement.seconds".split(' ') {
        let missing = FieldError::Missing { claim };
        assert_eq!(verify(without(json, claim)), Err(missing.into()));
    }
    for bad in [
        with(json, "aud", "x"),
        with(json, "iat", 1.5),
        with(json, "iss", "epochd:other"),
        with(json, "statement", "clock"),
        with(json, "statement.kind", "clock"),
        with(json, "statement.seconds", "1"),
        with(json, "statement.more", 1),
    ] {
        assert_err!(verify(bad), StatementError::Field(_));
    }
    let refused = verify(with(json, "statement.kind", "all"));
    assert_err!(refused, StatementError::Kind { .. });
    for seconds in [0, MAX_FUTURE_S_MAX + 1] {
        let refused = verify(with(json, "statement.seconds", seconds));
        assert_eq!(refused, Err(StatementError::Seconds { seconds }));
    }
    for jti in [String::new(), "j".repeat(JTI_BYTES_MAX + 1)] {
        assert_err!(verify(with(json, "jti", jti)), StatementError::Validity);
    }
    assert_err!(verify(with(json, "exp", NOW_S)), StatementError::Validity);
    let refused = verify(with(json, "iss", issuer(other_cluster())));
    assert_err!(refused, StatementError::OtherCluster { .. });
    assert_err!(verify("[]".to_owned()), StatementError::Malformed { .. });
}
