//! The limits on recorded refusals and intents, and on the work of enforcing them.

use super::*;
use crate::sqlite_format::INTENT_AGE_MS_MAX;

/// Returns whether the write was a replay.
fn write_at(db: &mut TestDatabase, id: &str, now_ms: u64) -> bool {
    let write = TestWrite::new(42, id).with(|write| write.now_ms = now_ms);
    db.send(&write).unwrap().replayed
}

/// Returns the number of recorded intents, which must match the count in the fence row.
fn intents(db: &TestDatabase) -> u64 {
    let rows = db.numbers("SELECT count(*) FROM epoch_intent");
    assert_eq!(db.numbers("SELECT intents FROM epoch_fence"), rows);
    rows[0]
}

#[test]
fn only_the_latest_refusals_are_kept() {
    let mut db = TestDatabase::with(|settings| settings.refusals_max = 5);
    for now_ms in 0..12 {
        refusal(db.send(&TestWrite::new(42, "").with(|write| write.now_ms = now_ms)));
    }
    let kept = SqliteGuard::refusals(&db.connection, 100).unwrap();
    assert!(kept.iter().map(|record| record.at_ms).eq((7..12).rev()));
}

#[test]
fn only_the_latest_intents_of_a_scope_are_kept() {
    let mut db = TestDatabase::with(|settings| settings.intents_per_scope_max = 3);
    for id in ["a", "b", "c", "d", "e"] {
        assert!(!write_at(&mut db, id, NOW_MS));
    }
    assert_eq!(intents(&db), 3);
    let replayed = ["e", "d", "c", "b"].map(|id| write_at(&mut db, id, NOW_MS));
    assert_eq!(replayed, [true, true, true, false]);
}

#[test]
fn by_default_no_number_of_later_intents_ends_one() {
    let mut db = TestDatabase::new();
    write_at(&mut db, "first", NOW_MS);
    db.sql(
        "WITH RECURSIVE later (n) AS (SELECT 2 UNION ALL SELECT n + 1 FROM later WHERE n < 10100)
        INSERT INTO epoch_intent
        SELECT scope, n, payload, outcome, n, epoch, recorded_at_ms FROM epoch_intent, later;
        UPDATE epoch_fence SET revision = 10100",
    );
    write_at(&mut db, "last", NOW_MS);
    assert_eq!(intents(&db), 10_101);
    assert!(write_at(&mut db, "first", NOW_MS));
}

#[test]
fn old_intents_are_deleted_at_most_64_in_one_write() {
    let mut db = TestDatabase::new();
    for number in 0..100 {
        write_at(&mut db, &format!("old {number}"), NOW_MS);
    }
    write_at(&mut db, "just young enough", NOW_MS + 1);
    let later_ms = NOW_MS + INTENT_AGE_MS_MAX;
    write_at(&mut db, "new", later_ms);
    assert_eq!(intents(&db), 102 - 64);
    write_at(&mut db, "newer", later_ms);
    assert_eq!(intents(&db), 3);
    assert!(write_at(&mut db, "just young enough", later_ms));
    assert!(!write_at(&mut db, "old 99", later_ms));
}

#[test]
fn the_default_bounds_are_the_documented_ones() {
    let settings = SqliteSettings::default();
    assert_eq!(settings.intent_age_ms_max, 604_800_000);
    assert_eq!(settings.refusals_max, 10_000);
}
