//! Several connections to one file.

use std::sync::Barrier;
use std::thread;

use super::*;

fn concurrent_database() -> TestDatabase {
    let db = TestDatabase::with(|settings| settings.busy_timeout_ms = 60_000);
    db.sql("PRAGMA journal_mode=WAL");
    db
}

/// Counts the late writes: the notes that follow a note of a higher epoch in the same scope.
fn late_writes(db: &TestDatabase) -> u64 {
    let query = "SELECT count(*) FROM (SELECT epoch,
        lag(epoch) OVER (PARTITION BY scope ORDER BY number) AS previous FROM note)
        WHERE epoch < previous";
    db.numbers(query)[0]
}

#[test]
fn fifty_parallel_writes_of_one_intent_have_one_effect() {
    let db = concurrent_database();
    let start = &Barrier::new(50);
    let results = thread::scope(|threads| {
        let writers = [(); 50].map(|()| {
            let mut db = db.connect();
            threads.spawn(move || {
                start.wait();
                db.write(42, "one").unwrap()
            })
        });
        writers.map(|writer| writer.join().unwrap())
    });
    assert_eq!(results.iter().filter(|result| !result.replayed).count(), 1);
    assert!(results.iter().all(|r| r.outcome == b"1" && r.revision == 1));
    assert_eq!(db.notes(), [42]);
}

/// In each scope, the old holder writes three times while the new one takes over. The scheduler
/// decides which comes first.
#[test]
fn racing_holders_never_leave_a_late_write() {
    const SCOPES: usize = 1000;
    let db = concurrent_database();
    let start = Barrier::new(2);
    // The closure returns its errors, because a panic would leave the other thread waiting at
    // `start`.
    let holder = |mut db: TestDatabase, epoch, times| {
        let mut errors = Vec::new();
        for number in 0..SCOPES {
            let write = TestWrite::new(epoch, "").in_scope(&format!("race/{number}"));
            start.wait();
            errors.extend((0..times).filter_map(|_| db.send(&write).err()));
        }
        errors
    };
    let old = db.connect();
    let new = db.connect();
    let (new_errors, old_errors) = thread::scope(|threads| {
        let old = threads.spawn(|| holder(old, 41, 3));
        (holder(new, 42, 1), old.join().unwrap())
    });
    assert!(new_errors.is_empty(), "{new_errors:?}");
    assert_eq!(late_writes(&db), 0);
    assert_eq!(db.notes().len() + old_errors.len(), 4 * SCOPES);
    for error in old_errors {
        assert_eq!(refusal(Err(error)), Reason::EpochSuperseded);
    }
}

/// The planted bug compares the fence in one transaction, and writes in the next.
#[test]
fn the_checker_finds_a_guard_that_compares_before_it_locks() {
    let mut db = TestDatabase::new();
    db.write(41, "a").unwrap();
    assert_eq!(db.fence(), Some(fence(41)));
    db.connect().write(42, "b").unwrap();
    db.sql(
        "BEGIN; INSERT INTO epoch_admission VALUES (1, 'x');
        INSERT INTO note (scope, epoch) VALUES ('reports/research-note', 41);
        DELETE FROM epoch_admission; COMMIT",
    );
    assert_eq!(late_writes(&db), 1);
}

#[test]
fn a_locked_database_is_reported_changes_nothing_and_hides_no_refusal() {
    let mut db = TestDatabase::with(|settings| settings.busy_timeout_ms = 1);
    let other = db.connect();
    other.sql("BEGIN IMMEDIATE");
    let barrier = db.advance(&*token(&scope(), fence(42))).unwrap_err();
    for error in [guard_error(db.write(42, "a")), barrier] {
        assert!(matches!(error, GuardError::Locked { .. }), "{error}");
    }
    let refused = db.advance("no token").unwrap_err();
    assert!(matches!(refused, GuardError::Refused { recorded, .. } if !recorded));
    other.sql("ROLLBACK");
    assert_eq!(db.fence(), None);
    db.write(42, "a").unwrap();
}

#[test]
fn a_nested_write_is_refused_only_in_the_same_file() {
    let mut db = TestDatabase::new();
    let mut same_file = db.connect();
    let write = TestWrite::new(42, "a");
    let outer = db.run(&write, |transaction| {
        let error = guard_error(same_file.write(42, "b"));
        assert!(matches!(error, GuardError::InTransaction), "{error}");
        TestDatabase::new().write(42, "b").unwrap();
        write.add_note(transaction)
    });
    outer.unwrap();
    same_file.write(43, "c").unwrap();
    assert_eq!(db.notes(), [42, 43]);
}
