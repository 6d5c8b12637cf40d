//! These tests cover installing the guard's tables, protecting the caller's tables, and recording
//! refusals.

use super::*;
use crate::sqlite_format::RefusalRecord;

#[test]
fn installing_again_changes_nothing() {
    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    SqliteGuard::install(&db.connection).unwrap();
    SqliteGuard::protect(&db.connection, "NOTE").unwrap();
    assert_eq!(refusal(db.write(41, "b")), Reason::EpochSuperseded);
}

#[test]
fn a_database_that_is_not_ready_for_the_guard_is_refused_with_the_cause() {
    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    let mut after = |sql| {
        db.sql(sql);
        let protected = SqliteGuard::protect(&db.connection, "note");
        let installed = SqliteGuard::install(&db.connect().connection);
        (guard_error(db.write(43, "b")), protected, installed)
    };
    let (write, ..) = after("UPDATE epoch_fence SET incarnation = 'zzz'");
    assert!(matches!(write, GuardError::Corrupt { table, .. } if table == "epoch_fence"));
    let (write, _, installed) = after("UPDATE epoch_meta SET version = 2");
    assert!(matches!(write, GuardError::Version { found: 2, .. }));
    assert!(matches!(installed, Err(GuardError::Version { .. })));
    let (write, protected, _) = after("DROP TABLE epoch_meta");
    assert!(matches!(write, GuardError::NotInstalled));
    assert!(matches!(protected, Err(GuardError::NotInstalled)));
    let (write, ..) = after("BEGIN");
    assert!(matches!(write, GuardError::InTransaction));
}

#[test]
fn a_protected_table_refuses_changes_outside_of_the_guard() {
    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    for sql in [
        "INSERT INTO note (epoch) VALUES (1)",
        "INSERT OR IGNORE INTO note (epoch) VALUES (1)",
        "REPLACE INTO note (number, epoch) VALUES (1, 1)",
        "UPDATE note SET epoch = 1",
        "UPDATE OR IGNORE note SET epoch = 1",
        "DELETE FROM note",
    ] {
        for db in [&db, &db.connect()] {
            let error = db.connection.execute(sql, []).unwrap_err().to_string();
            assert!(error.contains("guarded write"), "{sql}: {error}");
        }
    }
    assert_eq!(db.notes(), [42]);
}

#[test]
fn only_the_callers_ordinary_tables_can_be_protected() {
    let db = TestDatabase::new();
    db.sql(r#"CREATE VIEW seen AS SELECT * FROM note; CREATE TABLE "odd "" name" (x)"#);
    for table in r#"missing|seen|epoch_fence|sqlite_schema|note"; DROP TABLE note; --"#.split('|') {
        let refused = SqliteGuard::protect(&db.connection, table).unwrap_err();
        assert!(matches!(refused, GuardError::NotATable { .. }), "{table}");
    }
    SqliteGuard::protect(&db.connection, "odd \" name").unwrap();
    let insert = r#"INSERT INTO "odd "" name" VALUES (1)"#;
    assert!(db.connection.execute(insert, []).is_err());
}

#[test]
fn a_refusal_is_recorded_with_its_holder_epoch_reason_and_time() {
    let mut db = TestDatabase::new();
    db.write(42, "a").unwrap();
    let late = guard_error(db.write(41, "late"));
    let barrier = db.advance("garbage").unwrap_err();
    assert!(matches!(barrier, GuardError::Refused { recorded, .. } if recorded));
    let expected = RefusalRecord {
        at_ms: NOW_MS,
        operation: "write".into(),
        scope: scope().into(),
        reason: "EPOCH_SUPERSEDED".into(),
        message: late.refusal().unwrap().to_string(),
        holder: Some("writer-41".into()),
        incarnation: Some(fence(41).incarnation.to_string()),
        epoch: Some(41),
        intent: Some("late".into()),
    };
    let latest = |limit| SqliteGuard::refusals(&db.connection, limit).unwrap();
    assert_eq!(latest(10)[1..], [expected]);
    let [barrier] = latest(1).try_into().unwrap();
    assert!(barrier.operation == "barrier" && barrier.reason == "CERTIFICATE_INVALID");
    assert_eq!((barrier.holder, barrier.epoch), (None, None));
}

#[test]
fn a_table_that_takes_the_name_of_a_renamed_one_can_be_protected() {
    let db = TestDatabase::new();
    for old in ["first", "second"] {
        db.sql(&format!(
            "ALTER TABLE note RENAME TO {old}; CREATE TABLE note (x)"
        ));
        SqliteGuard::protect(&db.connection, "note").unwrap();
        for table in ["note", old] {
            let insert = format!("INSERT INTO {table} DEFAULT VALUES");
            assert!(db.connection.execute(&insert, []).is_err(), "{table}");
        }
    }
}

#[test]
fn no_write_is_admitted_while_a_rebuilt_table_lacks_its_triggers() {
    let rebuild = "CREATE TABLE new AS SELECT * FROM note; DROP TABLE note;
        ALTER TABLE new RENAME TO Note";
    let mut db = TestDatabase::new();
    // Make it a file of the last release, whose first write records the protected names.
    db.sql(
        "DROP TRIGGER epoch_admission_needs_triggers; DROP VIEW epoch_unprotected;
        DROP TABLE epoch_protected; DROP TRIGGER epoch_fence_ahead_stays;
        DROP TRIGGER epoch_trust_follows_new_fence; DROP TRIGGER epoch_trust_follows_used_fence",
    );
    for change in [rebuild, "DROP TRIGGER epoch_protect_delete_Note", rebuild] {
        db.write(42, "").unwrap();
        db.sql(change);
        let error = epoch_core::error_chain(&guard_error(db.write(42, "")));
        assert!(error.contains("has lost its triggers"), "{error}");
        assert_eq!(SqliteGuard::unprotected(&db.connection).unwrap(), ["note"]);
        SqliteGuard::protect(&db.connection, "note").unwrap();
    }
    db.sql(&format!("{rebuild}; DELETE FROM epoch_protected"));
    db.write(42, "").unwrap();
    SqliteGuard::protect(&db.connection, "note").unwrap();
    db.sql(rebuild);
    guard_error(db.write(42, ""));
    assert_eq!(db.notes().len(), 4);
}

#[test]
fn a_write_records_the_name_of_a_table_that_was_renamed_or_protected_by_an_earlier_release() {
    for (change, name) in [
        ("ALTER TABLE other RENAME TO renamed", "renamed"),
        ("DELETE FROM epoch_protected", "other"),
    ] {
        let mut db = TestDatabase::new();
        db.sql("CREATE TABLE other (x)");
        SqliteGuard::protect(&db.connection, "other").unwrap();
        db.sql(change);
        db.write(42, "").unwrap();
        db.sql(&format!("DROP TABLE {name}; CREATE TABLE {name} (x)"));
        guard_error(db.write(42, ""));
        assert_eq!(SqliteGuard::unprotected(&db.connection).unwrap(), [name]);
    }
}
