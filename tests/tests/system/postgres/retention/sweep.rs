//! This file tests that the sweep keeps the tables small, and disturbs no writer.

use anyhow::Result;

use super::{
    BELOW_FLOOR, DONE, Database, LEVELS, admit, admit_once, answer, begin_call, bystander,
    epoch_now, finish_call,
};

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn an_open_transaction_has_swept_nothing_and_its_commit_waits_for_nobody() -> Result<()> {
    const IMMEDIATE: &str = "SET CONSTRAINTS ALL IMMEDIATE;";
    let db = Database::new().await?;
    for (epoch, level) in (1..).zip(LEVELS) {
        db.run(&(admit_once("jobs/a", epoch) + &admit_once("jobs/b", epoch)))
            .await?;
        db.pass("31d").await?;
        let stalled = db.open("app", level).await?;
        for statement in [IMMEDIATE, &bystander(), IMMEDIATE] {
            stalled.batch_execute(statement).await?;
        }
        let other = db.open("app", level).await?;
        other.batch_execute(&admit_once("jobs/a", epoch)).await?;
        stalled.batch_execute("COMMIT").await?;
        other.batch_execute("ROLLBACK").await?;
        assert_eq!(db.scopes_in("fence").await, "jobs/a", "{level}");
    }

    // Neither a migration's lock nor a broken sweep fails a write.
    db.pass("31d").await?;
    db.run("BEGIN; LOCK failure").await?;
    db.app.batch_execute(&bystander()).await?;
    db.run("COMMIT").await?;
    db.run("DROP FUNCTION publish_floor_bounds").await?;
    db.pass_and_sweep("31d").await?;
    assert_eq!(db.scopes_in("fence").await, "jobs/a");
    let problems = "SELECT count(*) FROM retention_problems()";
    assert_eq!(db.read(problems).await, "0");
    db.run("UPDATE migration SET applied_at = now() - interval '99d' WHERE version = 17")
        .await?;
    assert_eq!(db.read(problems).await, "1");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_sweep_respects_what_has_happened_since_its_snapshot() -> Result<()> {
    let db = Database::new().await?;
    for level in LEVELS {
        let call = begin_call("jobs/a", 1);
        let finish = finish_call("jobs/a", DONE);
        for (change, undo) in [
            (
                "SELECT forget('jobs/', '90d')",
                "SELECT forget('jobs/', '30d')",
            ),
            (&*call, &*finish),
        ] {
            // Use the certificate once first, so that the fence has it cached. Then only the call
            // itself can update the fence's row.
            db.run(&format!("{call}{finish}")).await?;
            db.pass("31d").await?;
            let sweeper = db.open("app", level).await?;
            sweeper.batch_execute(&bystander()).await?;
            // Postpone the next sweep, so that committing `change` does not trigger it.
            db.run("SELECT setval('next_sweep_ms', now_ms() + 60000)")
                .await?;
            db.run(change).await?;
            db.run("SELECT setval('next_sweep_ms', 0)").await?;
            assert_eq!(answer(&sweeper, "COMMIT").await, "", "{level}: {change}");
            assert_eq!(db.scopes_in("fence").await, "jobs/a", "{level}: {change}");
            db.run(undo).await?;
        }
    }
    Ok(())
}

/// SQL that copies the rows of the scope `model` for 200 jobs, because verifying that many
/// certificates would be slow.
const ADD_JOBS: &str = "DO $$ DECLARE name text; BEGIN
    FOREACH name IN ARRAY '{fence, intent, proof}'::text[] LOOP
        EXECUTE format('INSERT INTO %1$s SELECT job.* FROM %1$s model, generate_series(1, 200) n,
            jsonb_populate_record(model, jsonb_build_object(''scope'', ''jobs/'' || md5(now()::text || n))) job
            WHERE model.scope = ''model''', name);
    END LOOP;
END $$";

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn ten_periods_of_jobs_leave_as_many_rows_as_two() -> Result<()> {
        let all_rows = "SELECT sum(rows_in(oid)) FROM pg_class
        WHERE relnamespace = 'epoch_guard'::regnamespace AND relkind = 'r'";
        let rows_in =
            "CREATE FUNCTION public.rows_in(name regclass, OUT count bigint) LANGUAGE plpgsql
        AS $$ BEGIN EXECUTE 'SELECT count(*) FROM ' || name INTO count; END $$";
        let db = Database::new().await?;
        db.run(rows_in).await?;
        db.run(&bystander()).await?;
        let model = begin_call("model", 2) + &finish_call("model", DONE);
        let write = admit_once("bystander", epoch_now()).replace("'once'", "random()::text");
        let mut rows = Vec::new();
        for _half_period in 0..20 {
            db.run(&model).await?;
            db.run(ADD_JOBS).await?;
            db.pass("15 days 1 hour").await?;
            for _ in 0..5 {
                db.app.batch_execute(&write).await?;
            }
            db.run("VACUUM fence, intent").await?;
            rows.push(db.read(all_rows).await.parse::<u64>()?);
        }
        assert!(rows[3] > 400 && rows[19] <= rows[3] * 12 / 10, "{rows:?}");
        assert_eq!(db.write(&admit("jobs/late", 1)).await, BELOW_FLOOR);
        Ok(())
    }

    #[tokio::test]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn a_batch_reads_only_its_own_pages() -> Result<()> {
        let db = Database::new().await?;
        // Let PostgreSQL make its query plans while the tables are tiny.
        for epoch in 1..8 {
            db.run(&admit_once("jobs/a", epoch)).await?;
            db.pass("31d").await?;
            db.run(&bystander()).await?;
        }
        db.run(&(begin_call("model", 2) + &finish_call("model", DONE)))
            .await?;
        db.pass("31d").await?;
        db.run(&ADD_JOBS.replace("200", "5000")).await?;
        let read = "SELECT max(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
        WHERE relnamespace = 'epoch_guard'::regnamespace AND relname !~ 'forget_rule'";
        let sweep = format!("BEGIN; SELECT sweep(); {read}");
        let most: u64 = db.read(&sweep).await.parse()?;
        // A full scan of any table or index would read 5,000 rows.
        assert!((1..5_000).contains(&most), "{most}");
        let left: u64 = db.read("SELECT count(*) FROM fence").await.parse()?;
        assert!((4_500..4_900).contains(&left), "{left}");
        Ok(())
    }
}
