//! This file tests that an override records every scope that it changes, although it works in batches.

use anyhow::{Result, ensure};
use epoch_tests::postgres::Postgres;

use super::database::{Database, admission, attempt, run};

const OVERRIDE: &str = "SELECT epoch_guard.override('repair')";

/// The table `t` has 300 rows, more than an override records one by one. Its partition `t_all` was
/// added later, without the event trigger, so it has no statement trigger.
async fn database() -> Result<Database> {
    let setup = format!(
        "DROP EVENT TRIGGER epoch_guard;
        CREATE TABLE t (id int, n int) PARTITION BY LIST (id); GRANT ALL ON t TO app;
        SELECT epoch_guard.protect('t', 't/{{id}}'); CREATE TABLE t_all PARTITION OF t DEFAULT;
        {} BEGIN; {OVERRIDE}; INSERT INTO t SELECT generate_series(1, 299), 0; COMMIT;
        BEGIN; {} INSERT INTO t VALUES (300, 0); COMMIT",
        admission("other", 1),
        admission("t/300", 1)
    );
    Database::on(Postgres::start_with(&["autovacuum=off"]).await?, &setup).await
}

const REVISIONS: &str = "SELECT count(*) || ' at ' || string_agg(DISTINCT revision::text, ', ')
    FROM epoch_guard.fences WHERE scope <> 'other'";

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn no_setting_keeps_an_override_from_recording_a_scope() -> Result<()> {
    let db = database().await?;
    let replica = "SET LOCAL session_replication_role = replica";
    for (revision, script) in (2..).zip([
        format!("{replica}; UPDATE t SET n = 1"),
        format!("{replica}; UPDATE t_all SET n = 1"),
        "UPDATE t SET n = 1; RESET ALL".to_owned(),
        "RESET ALL; UPDATE t SET n = 1".to_owned(),
        "UPDATE t SET n = 1; SET TRANSACTION READ ONLY".to_owned(),
        "UPDATE t_all SET n = 1; SET CONSTRAINTS ALL IMMEDIATE; RESET ALL".to_owned(),
        "SET CONSTRAINTS ALL IMMEDIATE; UPDATE t_all SET n = 1".to_owned(),
        "UPDATE t_all SET n = 1; SAVEPOINT s; UPDATE t SET n = 2; RESET ALL; ROLLBACK TO s"
            .to_owned(),
    ]) {
        run(&db.admin, &format!("BEGIN; {OVERRIDE}; {script}; COMMIT")).await?;
        let expected = format!("300 at {revision}");
        assert_eq!(db.value(REVISIONS).await?, expected, "{script}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_override_that_has_lost_a_batch_to_a_reset_cannot_commit() -> Result<()> {
    let db = database().await?;
    for after in ["", OVERRIDE, "UPDATE t SET n = 2 WHERE id = 1"] {
        let script = format!("{OVERRIDE}; UPDATE t_all SET n = 1; RESET ALL; {after}");
        let repair = db.open("test", &script).await?;
        assert_eq!(attempt(&repair, "COMMIT").await?, "ZE009", "{after}");
        assert_eq!(db.value(REVISIONS).await?, "300 at 1");
        assert_eq!(db.value("SELECT max(n) FROM t").await?, "0");
    }
    // The refusal's hint works.
    run(&db.admin, "SELECT epoch_guard.protect('t', 't/{id}')").await?;
    let script = format!("{OVERRIDE}; UPDATE t_all SET n = 1; RESET ALL");
    run(&db.admin, &script).await?;
    assert_eq!(db.value(REVISIONS).await?, "300 at 2");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_holder_waits_at_its_fence_for_the_last_row_of_an_override() -> Result<()> {
    let db = database().await?;
    let repair = format!("{OVERRIDE}; UPDATE t SET n = 1");
    let repair = db.open("test", &repair).await?;
    let commit = async {
        db.until_blocked(1).await?;
        run(&repair, "COMMIT").await
    };
    // The holder's statements lock no row of `t`, so only the fence can make it wait.
    let holder = admission("t/300", 1);
    tokio::try_join!(db.open("app", &holder), commit)?;
    assert_eq!(db.value(REVISIONS).await?, "300 at 2");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_override_of_many_small_statements_takes_few_subtransactions() -> Result<()> {
    let db = database().await?;
    let next_id = async || anyhow::Ok(db.value("pg_current_xact_id()").await?.parse::<u64>()?);
    let updates = (1..=300).map(|id| format!("UPDATE t SET n = 1 WHERE id = {id};"));
    let first_id = next_id().await?;
    let script = format!("{OVERRIDE}; {}", updates.collect::<String>());
    run(&db.admin, &script).await?;
    let ids = next_id().await? - first_id;
    ensure!(ids < 64, "{ids} transaction ids");
    assert_eq!(db.value(REVISIONS).await?, "300 at 2");
    Ok(())
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_override_of_many_small_statements_takes_little_memory() -> Result<()> {
    let db = database().await?;
    let private_kb = async || {
        let size = r"substring(pg_read_file('/proc/self/status') FROM 'RssAnon:\s*(\d+)')";
        anyhow::Ok(db.value(size).await?.parse::<i64>()?)
    };
    let inserts = "DO 'BEGIN FOR i IN 1..5000 LOOP INSERT INTO t VALUES (i, 0); END LOOP; END'";
    run(&db.admin, &format!("BEGIN; {OVERRIDE}; {inserts}")).await?;
    let before = private_kb().await?;
    run(&db.admin, inserts).await?;
    let growth = private_kb().await? - before;
    ensure!(growth < 5000, "{growth} kB for 5,000 statements");
    Ok(())
}
