//! This file tests work on many scopes: a backfill, and independent jobs under `SERIALIZABLE`.

use anyhow::{Result, ensure};
use epoch_tests::postgres::Postgres;

use super::certificate;
use super::database::{Database, NO_SKEW, OK, REPORT, admission, attempt, run};

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_backfill_raises_each_revision_without_a_subtransaction_for_each_row() -> Result<()> {
    let setup = format!(
        "{} CREATE TABLE report AS SELECT id, 0 AS n FROM generate_series(1, 2000) id;
        SELECT epoch_guard.protect('report', 'r/{{id}}')",
        admission("r/1", 1)
    );
    let db = Database::on(Postgres::start_with(&["autovacuum=off"]).await?, &setup).await?;
    let next_id = async || anyhow::Ok(db.value("pg_current_xact_id()").await?.parse::<u64>()?);
    let revisions = "SELECT string_agg(format('%s at %s', count, revision), ', ' ORDER BY revision)
        FROM (SELECT revision, count(*) FROM epoch_guard.fences GROUP BY revision) counts";
    // Before the first backfill, only the scope `r/1` has a fence.
    for (pause_writers, expected) in [
        (false, "1999 at 1, 1 at 2"),
        (false, "1999 at 2, 1 at 3"),
        (true, "1999 at 3, 1 at 4"),
    ] {
        let backfill = format!(
            "SELECT epoch_guard.override('backfill', {pause_writers}); UPDATE report SET n = n + 1"
        );
        let first_id = next_id().await?;
        run(&db.admin, &backfill).await?;
        // Each subtransaction that writes takes a transaction id, and keeps 8 kB until the commit.
        let ids = next_id().await? - first_id;
        ensure!(ids < 200, "{ids} transaction ids for {expected}");
        assert_eq!(db.value(revisions).await?, expected);
    }

    // A scope's revision rises once, however many statements change its rows, and whenever the
    // transaction runs its deferred triggers.
    let update = "UPDATE report SET n = n + 1";
    let backfill = format!(
        "BEGIN; SELECT epoch_guard.override('backfill'); {update} WHERE id < 500;
        SET CONSTRAINTS ALL IMMEDIATE; SAVEPOINT s; {update}; ROLLBACK TO s; {update}; COMMIT"
    );
    run(&db.admin, &backfill).await?;
    assert_eq!(db.value(revisions).await?, "1999 at 4, 1 at 5");
    Ok(())
}

/// Returns the statements of a job that writes the row `id`, up to its commit.
fn job(id: usize, function: &str, has_intent: bool) -> String {
    let scope = format!("r/{id}");
    let certificate = certificate(&scope, 1);
    let finish = format!("SELECT epoch_guard.finish('{scope}', 'job', 'done')");
    let (intent, finish) = match has_intent {
        true => ("'job'", &*finish),
        false => ("NULL", ""),
    };
    format!(
        "BEGIN ISOLATION LEVEL SERIALIZABLE;
        SELECT FROM epoch_guard.{function}('{certificate}', '{scope}', {intent});
        INSERT INTO report VALUES ({id}); {finish}"
    )
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn serializable_jobs_with_neighbouring_new_scopes_do_not_conflict() -> Result<()> {
    let db = Database::new(&format!("{NO_SKEW} {REPORT}")).await?;
    let mut workers = Vec::new();
    for _ in 0..4 {
        workers.push(db.connect("app").await?);
    }
    let mut ids = 1_000..;
    let kinds = [
        ("admit", false),
        ("admit", true),
        ("admit_at_once", false),
        ("admit_at_once", true),
    ];
    for (function, has_intent) in kinds.repeat(10) {
        for (worker, id) in workers.iter().zip(&mut ids) {
            run(worker, &job(id, function, has_intent)).await?;
        }
        // If a job has read an index page into which the next job inserts, PostgreSQL aborts a job
        // only if the later one commits first.
        for worker in workers.iter().rev() {
            let code = attempt(worker, "COMMIT").await?;
            assert_eq!(code, OK, "{function}, has_intent = {has_intent}, {ids:?}");
        }
    }
    assert_eq!(db.value("SELECT count(*) FROM report").await?, "160");
    Ok(())
}
