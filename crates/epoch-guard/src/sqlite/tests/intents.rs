//! Intents, revisions, and business writes that fail.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;

/// Everything that a failed write must leave unchanged.
fn contents(db: &TestDatabase) -> (Option<Fence>, Vec<u64>) {
    let counts = "SELECT count(*) FROM note UNION ALL SELECT count(*) FROM epoch_intent
        UNION ALL SELECT count(*) FROM epoch_admission UNION ALL SELECT revision FROM epoch_fence";
    (db.fence(), db.numbers(counts))
}

#[test]
fn a_recorded_intent_is_replayed_bound_to_its_payload_and_reported_to_a_late_writer() {
    let mut db = TestDatabase::new();
    let mut first = db.write(42, "a").unwrap();
    assert!(first.outcome == b"1" && first.revision == 1 && !first.replayed);
    db.write(42, "b").unwrap();
    first.replayed = true;
    assert_eq!(db.write(43, "a").unwrap(), first);
    let mut changed = TestWrite::new(43, "a");
    changed.intent.as_mut().unwrap().payload = PayloadDigest::of(b"other");
    assert_eq!(refusal(db.send(&changed)), Reason::IntentReused);
    for (id, is_recorded) in [("a", true), ("other", false)] {
        let late = guard_error(db.write(42, id)).to_string();
        assert_eq!(late.contains("took effect before"), is_recorded, "{late}");
        assert_eq!(late.contains("intent"), is_recorded, "{late}");
    }
    assert_eq!(db.notes(), [42, 42]);
}

#[test]
fn each_scope_has_its_own_fence_intents_and_revision() {
    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    let other = |id, revision| {
        let write = TestWrite::new(7, id).in_scope("reports/Research-note");
        write.with(|write| write.expected_revision = Some(revision))
    };
    let revision = |db: &TestDatabase| SqliteGuard::revision(&db.connection, &other("", 0).scope);
    assert_eq!(revision(&db).unwrap(), 0);
    assert!(!db.send(&other("a", 0)).unwrap().replayed);
    assert_eq!(refusal(db.send(&other("", 0))), Reason::RevisionMismatch);
    assert_eq!(db.send(&other("", 1)).unwrap().revision, 2);
    assert_eq!(revision(&db).unwrap(), 2);
}

#[test]
fn an_error_a_panic_and_an_oversized_outcome_roll_back_everything() {
    let mut db = TestDatabase::with(|settings| settings.outcome_bytes_max = 8);
    db.write(41, "a").unwrap();
    let before = contents(&db);
    let write = TestWrite::new(42, "b");
    let mut insert_then = |end: fn() -> rusqlite::Result<Vec<u8>>| {
        let business = |tx: &Transaction<'_>| write.add_note(tx).and_then(|_| end());
        let result = catch_unwind(AssertUnwindSafe(|| db.run(&write, business)));
        assert_eq!(contents(&db), before);
        result.ok()
    };
    let failed = insert_then(|| Err(rusqlite::Error::InvalidQuery));
    assert!(matches!(failed, Some(Err(WriteError::Business(_)))));
    assert!(insert_then(|| panic!("the business write panics")).is_none());
    let long = guard_error(insert_then(|| Ok(vec![0; 9])).unwrap());
    assert!(matches!(long, GuardError::OutcomeTooLarge { len: 9, .. }));
    assert!(!db.send(&write).unwrap().replayed);
}

/// Copies the files in the middle of a transaction whose pages have spilled to disk, as a killed
/// process would leave them, and opens the copy.
#[test]
fn a_crash_during_the_write_leaves_nothing() {
    for mode in ["DELETE", "WAL"] {
        let mut db = TestDatabase::new();
        db.sql(&format!("PRAGMA journal_mode={mode}; PRAGMA cache_size=1"));
        db.write(41, "a").unwrap();
        let before = contents(&db);
        let write = TestWrite::new(42, "b");
        let folder = Arc::clone(&db.folder);
        let crashed = tempfile::tempdir().unwrap();
        let mut copied_bytes = 0;
        let admitted = db.run(&write, |transaction| {
            for _ in 0..1000 {
                write.add_note(transaction)?;
            }
            for name in ["content.db", "content.db-journal", "content.db-wal"] {
                let copied = std::fs::copy(folder.path().join(name), crashed.path().join(name));
                copied_bytes += copied.unwrap_or(0);
            }
            Ok(Vec::new())
        });
        assert!(admitted.is_ok() && copied_bytes > 40_000, "{mode}");
        assert_ne!(contents(&db), before);
        db.connection = open(crashed.path());
        assert_eq!(contents(&db), before, "{mode}");
    }
}

#[test]
fn a_business_write_that_ends_the_transaction_is_reported_and_leaves_tables_protected() {
    let mut db = TestDatabase::new();
    for sql in ["COMMIT", "ROLLBACK", "COMMIT; BEGIN", "ROLLBACK; BEGIN"] {
        let end = |tx: &Transaction<'_>| tx.execute_batch(sql).map(|()| Vec::new());
        let error = guard_error(db.run(&TestWrite::new(42, ""), end));
        assert!(matches!(error, GuardError::TransactionEnded), "{sql}");
        let unguarded = db.connection.execute("INSERT INTO note DEFAULT VALUES", []);
        assert!(unguarded.is_err(), "{sql}");
    }
}

#[test]
fn a_caught_error_is_no_success_if_it_rolled_the_transaction_back() {
    for (conflict, stored) in [("ABORT", &[42][..]), ("ROLLBACK", &[])] {
        let mut db = TestDatabase::new();
        let write = TestWrite::new(42, "a");
        let written = db.run(&write, |transaction| {
            write.add_note(transaction)?;
            let duplicate = format!("INSERT OR {conflict} INTO note (number) VALUES (1)");
            transaction.execute(&duplicate, []).unwrap_err();
            transaction.execute_batch("SAVEPOINT next_item")?;
            Ok(Vec::new())
        });
        assert_eq!(db.notes(), stored);
        assert_eq!(written.is_ok(), !stored.is_empty(), "{conflict}");
        assert_eq!(db.send(&write).unwrap().replayed, written.is_ok());
    }
}
