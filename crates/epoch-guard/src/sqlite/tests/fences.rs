//! Verifying certificates, and storing and raising the fence.

use super::*;

#[test]
fn without_a_barrier_the_old_holder_writes_until_the_new_one_has() {
    let mut db = TestDatabase::new();
    for (epoch, id) in [(41, "a"), (41, "b"), (42, "c")] {
        db.write(epoch, id).unwrap();
    }
    assert_eq!(refusal(db.write(41, "d")), Reason::EpochSuperseded);
    assert_eq!(db.notes(), [41, 41, 42]);
}

#[test]
fn a_barrier_stores_the_whole_fence_and_shuts_out_the_old_holder() {
    let mut db = TestDatabase::new();
    db.write(41, "a").unwrap();
    let mut holderless = fence(43);
    let mut restored = fence(7);
    holderless.grant = None;
    restored.incarnation = "018f4d1c-0000-7000-8000-000000000002".parse().unwrap();
    for (next, reason) in [
        (fence(42), Reason::EpochSuperseded),
        (holderless, Reason::EpochSuperseded),
        (restored, Reason::IncarnationVoid),
    ] {
        let new = token(&scope(), next.clone());
        let receipt = db.advance(&*new).unwrap();
        assert_eq!((receipt.scope, receipt.epoch), (scope(), next.epoch));
        let verified = db.guard.verifier().verify(&new, NOW_MS).unwrap();
        assert!(receipt.raised && !db.advance(&*verified).unwrap().raised);
        assert_eq!(refusal(db.write(41, "late")), reason);
        let late = db.advance(&*token(&scope(), fence(41)));
        assert_eq!(late.unwrap_err().reason(), reason);
        assert_eq!(db.fence(), Some(next));
    }
    assert_eq!(db.notes(), [41]);
}

#[test]
fn missing_and_invalid_certificates_are_refused_and_recorded() {
    let mut db = TestDatabase::new();
    let changes: [fn(&mut TestWrite); 5] = [
        |write| write.token = None,
        |write| write.token = Some(String::new()),
        |write| write.token.as_mut().unwrap().push('A'),
        |write| write.scope = Scope::parse("reports/other").unwrap(),
        |write| write.now_ms += 31 * 86_400_000,
    ];
    for change in changes {
        let refused = db.send(&TestWrite::new(42, "").with(change));
        assert_eq!(refusal(refused), Reason::CertificateInvalid);
    }
    assert_eq!((db.fence(), db.notes()), (None, vec![]));
    assert_eq!(SqliteGuard::refusals(&db.connection, 10).unwrap().len(), 5);
}

#[test]
fn a_change_of_the_shared_verifiers_keys_applies_at_once() {
    let mut db = TestDatabase::new();
    db.write(42, "").unwrap();
    db.guard.verifier().replace_keys(key_set(2)).unwrap();
    assert_eq!(refusal(db.write(42, "")), Reason::CertificateInvalid);
    db.guard.verifier().replace_keys(key_set(1)).unwrap();
    db.write(42, "").unwrap();
}

#[test]
fn a_replay_and_a_failed_revision_check_commit_the_raised_fence() {
    let mut db = TestDatabase::new();
    db.write(41, "a").unwrap();
    assert!(db.write(42, "a").unwrap().replayed);
    assert_eq!(db.fence(), Some(fence(42)));
    let stale = TestWrite::new(43, "").with(|write| write.expected_revision = Some(7));
    assert_eq!(refusal(db.send(&stale)), Reason::RevisionMismatch);
    assert_eq!((db.fence(), db.notes()), (Some(fence(43)), vec![41]));
}

#[test]
fn the_fence_outlives_the_data_it_guards() {
    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    let delete = |tx: &Transaction<'_>| tx.execute("DELETE FROM note", []).map(|_| Vec::new());
    assert_eq!(db.run(&TestWrite::new(42, ""), delete).unwrap().revision, 2);
    db.sql("DROP TABLE note; VACUUM");
    assert_eq!(refusal(db.write(41, "b")), Reason::EpochSuperseded);
}

#[test]
fn fence_rows_cannot_be_lowered_or_deleted_by_hand() {
    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    for sql in [
        "DELETE FROM epoch_fence",
        "UPDATE epoch_fence SET epoch = 41",
        "UPDATE epoch_fence SET incarnation = '018f4d1c-0000-7000-8000-000000000000'",
        "UPDATE epoch_fence SET scope = 'other'",
        "UPDATE epoch_fence SET revision = 0",
        "REPLACE INTO epoch_fence SELECT scope, incarnation, 41, 0, 0, 0, 0, 0, NULL, NULL, 9, 0, 0
            FROM epoch_fence",
    ] {
        let error = db.connection.execute(sql, []).unwrap_err();
        assert!(error.to_string().contains("epoch guard"), "{sql}: {error}");
    }
    assert_eq!(db.fence(), Some(fence(42)));
}
