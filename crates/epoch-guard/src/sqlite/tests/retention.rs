//! The lifetime of intents, and forgetting scopes behind a floor.

use std::time::Duration;

use epoch_core::{Certificate, Refusal};

use super::jobs::{Jobs, PERIOD, PERIOD_MS};
use super::*;
use crate::sqlite_format as sql;
use crate::sqlite_format::INTENT_AGE_MS_MAX;

/// Asserts that both a barrier and a write are refused, and that neither of them creates a fence.
#[track_caller]
fn assert_below_floor(jobs: &mut Jobs, grant: &Certificate) {
    let db = &mut jobs.db;
    let barrier = db
        .guard
        .advance(&mut db.connection, grant.scope(), grant, jobs.guard_ms);
    for error in [barrier.unwrap_err(), guard_error(jobs.write(grant, "done"))] {
        assert_eq!(error.refusal(), Some(&Refusal::forgotten(grant.epoch())));
        assert!(error.to_string().contains("acquire the scope again"));
    }
    assert!(!jobs.knows(grant.scope().as_str()));
}

#[test]
fn an_intent_is_replayed_for_exactly_its_lifetime() {
    let mut jobs = Jobs::keeping();
    let grant = jobs.grant("monthly");
    for revision in 1..=3 {
        assert!(!jobs.write(&grant, "mail").unwrap().replayed);
        jobs.wait(PERIOD_MS - 1);
        let retry = jobs.write(&grant, "mail").unwrap();
        assert!(retry.replayed && retry.revision == revision);
        jobs.wait(1);
    }
    assert_eq!(jobs.db.numbers("SELECT intents FROM epoch_fence"), [1]);
}

#[test]
fn a_guards_short_lifetime_spares_other_writers_scopes() {
    let mut jobs = Jobs::keeping();
    jobs.db = TestDatabase::with(|settings| settings.intent_age_ms_max = PERIOD_MS);
    let (own, others) = (jobs.job("own"), jobs.job("others"));
    jobs.write(&own, "also").unwrap();
    assert!(jobs.write(&own, "done").unwrap().replayed);
    jobs.wait(PERIOD_MS);
    assert!(!jobs.write(&own, "done").unwrap().replayed);
    assert_eq!(jobs.db.numbers("SELECT intents FROM epoch_fence"), [1, 1]);
    jobs.db.guard = TestDatabase::new().guard;
    assert!(jobs.write(&others, "done").unwrap().replayed);
}

#[test]
fn a_guards_own_lifetime_only_lengthens_the_files() {
    let mut db = TestDatabase::with(|settings| settings.intent_age_ms_max = PERIOD_MS);
    for (set, expected) in [
        (None, Duration::from_millis(INTENT_AGE_MS_MAX)),
        (Some(PERIOD * 2), PERIOD * 2),
        (Some(PERIOD / 2), PERIOD),
    ] {
        if let Some(age) = set {
            SqliteGuard::set_intent_age(&db.connection, age).unwrap();
        }
        db.write(42, "").unwrap();
        assert_eq!(
            SqliteGuard::retention(&db.connection).unwrap().intent_age,
            expected
        );
    }
}

#[test]
fn a_write_completes_an_earlier_releases_tables_and_keeps_their_version() {
    let mut db = TestDatabase::new();
    db.connection = Connection::open_in_memory().unwrap();
    db.sql(sql::TABLES);
    db.sql("CREATE TABLE note (scope, epoch)");
    let before = SqliteGuard::retention(&db.connection).unwrap();
    db.write(42, "a").unwrap();
    assert!(db.write(42, "a").unwrap().replayed);
    assert_eq!(SqliteGuard::retention(&db.connection).unwrap(), before);
    assert_eq!(db.numbers(sql::READ_VERSION), [1]);
}

#[test]
fn one_time_jobs_grow_only_the_fences_and_under_a_rule_nothing() {
    let job = |jobs: &mut Jobs, scope: &str| drop(jobs.job(scope));
    assert_eq!(Jobs::keeping().growing_tables(job), ["epoch_fence"]);
    assert_eq!(Jobs::forgetting().growing_tables(job), [""; 0]);
}

#[test]
fn a_late_write_to_a_forgotten_scope_is_refused_at_any_time_and_after_the_rule() {
    let mut jobs = Jobs::forgetting();
    let replaced = jobs.grant("jobs/1");
    let elsewhere = jobs.grant("Jobs/1");
    let last = jobs.job("jobs/1");
    jobs.sweep_after(PERIOD_MS);
    assert_below_floor(&mut jobs, &replaced);
    assert_below_floor(&mut jobs, &last);
    jobs.guard_ms -= PERIOD_MS;
    SqliteGuard::stop_forgetting(&jobs.db.connection, "jobs/").unwrap();
    jobs.forget("jobs/1", 5);
    assert_below_floor(&mut jobs, &replaced);
    jobs.write(&elsewhere, "").unwrap();
    let again = jobs.grant("jobs/1");
    assert_eq!(jobs.write(&again, "done").unwrap().revision, 1);
}

#[test]
fn the_floor_compares_the_incarnation_first() {
    let mut jobs = Jobs::forgetting();
    jobs.job("jobs/1");
    jobs.sweep_after(PERIOD_MS);
    let mut void = jobs.grant("jobs/1").fence().clone();
    void.incarnation = "018f4d1b-0000-7000-8000-000000000001".parse().unwrap();
    let mut restored = fence(1);
    restored.incarnation = "018f4d1d-0000-7000-8000-000000000001".parse().unwrap();
    let [void, restored] = [void, restored].map(|fence| jobs.certificate("jobs/1", fence));
    assert_below_floor(&mut jobs, &void);
    jobs.write(&restored, "").unwrap();
}

#[test]
fn a_scope_in_use_stays_below_the_floor_and_does_not_lower_it_later() {
    let mut jobs = Jobs::forgetting();
    let long = jobs.job("jobs/long");
    let short = jobs.job("jobs/short");
    for _ in 0..4 {
        jobs.sweep_after(PERIOD_MS / 2);
        jobs.write(&long, "").unwrap();
    }
    assert!(!jobs.knows("jobs/short"));
    jobs.sweep_after(PERIOD_MS);
    assert_below_floor(&mut jobs, &long);
    assert_below_floor(&mut jobs, &short);
}

#[test]
fn one_clock_alone_forgets_no_scope() {
    for (guard, cluster) in [(9, 0), (0, 9), (9, 9)] {
        let mut jobs = Jobs::forgetting();
        let grant = jobs.grant("jobs/1");
        jobs.write(&grant, "").unwrap();
        jobs.guard_ms += guard * PERIOD_MS;
        jobs.cluster_ms += cluster * PERIOD_MS;
        jobs.sweep_after(0);
        assert_eq!(jobs.knows("jobs/1"), guard != cluster);
    }
}

#[test]
fn the_longest_prefix_gives_the_age_also_to_earlier_scopes() {
    let mut jobs = Jobs::keeping();
    let scopes = ["j_/1", "j_/ü/1", "j_/ü/2", "off/on/1", "off/1", "jo/1"];
    for scope in scopes.iter().filter(|scope| scope.ends_with('1')) {
        jobs.job(scope);
    }
    for (prefix, periods) in [("j_/ü/", 2), ("j_/", 1), ("off/on/", 1), ("off/", 1)] {
        jobs.forget(prefix, periods);
    }
    for prefix in ["off/", "off/"] {
        SqliteGuard::stop_forgetting(&jobs.db.connection, prefix).unwrap();
    }
    jobs.job("j_/ü/2");
    for expected in ["j_/ü/1 j_/ü/2 off/1 jo/1", "off/1 jo/1"] {
        // Set the rule again, as a program does at each start. That must not restart the wait.
        jobs.forget("j_/ü/", 2);
        jobs.sweep_after(PERIOD_MS);
        let known: Vec<_> = scopes
            .into_iter()
            .filter(|scope| jobs.knows(scope))
            .collect();
        assert_eq!(known.join(" "), expected);
    }
}

#[test]
fn a_backlog_of_scopes_goes_64_at_a_write() {
    let mut jobs = Jobs::forgetting();
    for number in 0..100 {
        jobs.job(&format!("jobs/{number}"));
    }
    jobs.sweep_after(PERIOD_MS);
    assert_eq!(jobs.count("epoch_use"), 36);
    jobs.sweep_after(0);
    assert_eq!(jobs.count("epoch_use"), 0);
}

#[test]
fn a_sweep_scans_no_table_even_with_the_statistics_of_a_young_file() {
    let [few, many] = [2, 100].map(|count| {
        let mut jobs = Jobs::forgetting();
        jobs.job("jobs/old");
        jobs.db.sql("ANALYZE");
        jobs.wait(PERIOD_MS / 2);
        for number in 0..count {
            jobs.job(&format!("jobs/{number}"));
        }
        jobs.cluster_ms += PERIOD_MS;
        jobs.sweep_after(0);
        let mut sweep = jobs.db.connection.prepare(sql::SWEEP).unwrap();
        sweep.execute([jobs.guard_ms + PERIOD_MS / 2]).unwrap();
        assert!(!jobs.knows("jobs/old"));
        sweep.get_status(rusqlite::StatementStatus::VmStep)
    });
    assert!(many < few + 100, "{few} steps, then {many}");
}

/// Programs that predate the retention tables raise fences and delete intents without consulting
/// them.
#[test]
fn plain_statements_pass_no_floor_and_delete_nothing_early() {
    let mut jobs = Jobs::forgetting();
    let long = jobs.job("jobs/long");
    let late = jobs.job("jobs/1");
    jobs.sweep_after(PERIOD_MS / 2);
    jobs.write(&long, "live").unwrap();
    jobs.sweep_after(PERIOD_MS / 2);
    let db = &jobs.db.connection;
    let raise = |grant: &Certificate| fence::raise(db, grant.scope(), grant.fence(), 0);
    assert!(format!("{:?}", raise(&late)).contains("EPOCH_SUPERSEDED"));
    raise(&long).unwrap();
    assert_eq!(db.execute("DELETE FROM epoch_intent", []), Ok(0));
    assert_eq!(jobs.count("epoch_intent"), 1);
    for sql in [
        "DELETE FROM epoch_fence WHERE scope = 'jobs/long'",
        "DELETE FROM epoch_fence WHERE scope = 'other'",
        "DELETE FROM epoch_prefix",
        "UPDATE epoch_prefix SET floor_epoch = 1",
        "REPLACE INTO epoch_prefix (prefix) VALUES ('jobs/')",
    ] {
        let error = db.execute(sql, []).unwrap_err().to_string();
        assert!(error.contains("epoch guard"), "{sql}: {error}");
    }
}

#[test]
fn a_bad_setting_is_refused_with_its_cause_and_changes_nothing() {
    let jobs = Jobs::forgetting();
    jobs.forget("jobs/kept/", 9);
    let db = &jobs.db.connection;
    let before = SqliteGuard::retention(db).unwrap();
    for (result, cause) in [
        (SqliteGuard::forget(db, "", PERIOD), "not a prefix"),
        (SqliteGuard::forget(db, "a/*", PERIOD), "pattern"),
        (SqliteGuard::forget(db, "a/", Duration::MAX), "out of range"),
        (
            SqliteGuard::forget(db, "a/", PERIOD / 2),
            "intents would last",
        ),
        (SqliteGuard::set_intent_age(db, PERIOD * 2), "jobs/"),
        (
            SqliteGuard::set_intent_age(db, Duration::ZERO),
            "out of range",
        ),
        (SqliteGuard::stop_forgetting(db, "jobs"), "no rule"),
        (
            SqliteGuard::stop_forgetting(db, "jobs/kept/"),
            "would go on",
        ),
    ] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(SqliteGuard::retention(db).unwrap(), before);
}
