//! This file tests roles that are no writers. They can neither learn a certificate, nor disturb the
//! holders.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::postgres::Postgres;
use tokio_postgres::Client;

use super::certificate;
use super::database::{Database, OK, REPORT, admission, attempt, run};

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../crates/epochd/docs/resources/postgres.md"
);

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_manuals_psql_scripts_leave_no_certificate_in_the_statistics() -> Result<()> {
    let postgres = Postgres::start_with(&[
        "shared_preload_libraries=pg_stat_statements",
        "pg_stat_statements.track=all",
    ]);
    let setup = "CREATE EXTENSION pg_stat_statements;
        CREATE TABLE report (id text PRIMARY KEY, body text);
        SELECT epoch_guard.protect('report', 'reports/{id}')";
    let db = Database::on(postgres.await?, setup).await?;
    let certificate = certificate("reports/note", 1);
    let page = fs::read_to_string(PAGE)?;
    let scripts = page.split("<<'SQL'\n").skip(1);
    let scripts = scripts.filter_map(|rest| Some(rest.split_once("\nSQL\n")?.0));
    for script in scripts.filter(|script| script.contains(":'certificate'")) {
        let script = format!("\\set certificate {certificate}\n\\set body draft\n{script}");
        db.postgres.sql("db", &script).await?;
    }
    let body = db.value("SELECT body FROM report").await?;
    ensure!(body.starts_with("draft"), "no script has written");

    let statements = "SELECT string_agg(query, E'\n') FROM pg_stat_statements";
    let statements = db.value(statements).await?;
    ensure!(statements.contains("INSERT INTO report"), "{statements}");
    let leak = statements.lines().find(|line| line.contains(&certificate));
    assert_eq!(leak, None);
    Ok(())
}

/// Returns the connection of a role that has only `CONNECT` and `TEMP`. Its temporary table
/// `scratch` has a row.
async fn guest(db: &Database) -> Result<Client> {
    let role = "REVOKE CREATE ON SCHEMA public FROM PUBLIC; CREATE ROLE guest LOGIN";
    run(&db.admin, role).await?;
    let guest = db.connect("guest").await?;
    run(&guest, "CREATE TEMP TABLE scratch AS SELECT 1 AS id").await?;
    Ok(guest)
}

/// Checks that the status is clean, and that an earlier grant needs no proof. The admission is
/// rolled back, because a guard without fences is the quickest to set a cutoff.
async fn expect_undisturbed(db: &Database, app: &Client, after: &str) -> Result<()> {
    assert_eq!(db.alarms().await?, "", "{after}");
    let write = format!("BEGIN; {}", admission("r/1", 1));
    assert_eq!(attempt(app, &write).await?, OK, "{after}");
    run(app, "ROLLBACK").await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_protected_temporary_table_disturbs_no_holder() -> Result<()> {
    let db = Database::new(REPORT).await?;
    let (guest, app) = tokio::try_join!(guest(&db), db.connect("app"))?;
    let protect = "SELECT epoch_guard.protect('scratch', 'r/{id}')";
    for statement in [
        protect,
        "SELECT epoch_guard.unprotect('scratch')",
        protect,
        "ALTER TABLE scratch DISABLE TRIGGER USER",
        "ALTER TABLE scratch ENABLE TRIGGER USER",
        "CREATE TEMP TABLE heir () INHERITS (scratch); DROP TRIGGER epoch_protect ON scratch",
        protect,
        "ALTER TABLE scratch RENAME TO former; CREATE TEMP TABLE scratch AS SELECT 1 AS id",
        "ALTER TABLE former DROP id CASCADE",
    ] {
        run(&guest, statement).await?;
        expect_undisturbed(&db, &app, statement).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn no_function_that_everyone_may_call_disturbs_a_holder() -> Result<()> {
    let unprotected = "CREATE TABLE unprotected AS SELECT 1 AS id";
    let db = Database::new(&format!("{REPORT} {unprotected}")).await?;
    let (guest, app) = tokio::try_join!(guest(&db), db.connect("app"))?;
    let calls = "SELECT DISTINCT format('%s epoch_guard.%I(%s)',
            CASE prokind WHEN 'p' THEN 'CALL' ELSE 'SELECT' END, proname,
            (SELECT string_agg(CASE type::regtype::text
                WHEN 'regclass' THEN format('%L::regclass', target)
                WHEN 'oid' THEN format('%L::regclass::oid', target)
                WHEN 'oid[]' THEN format('ARRAY[%L::regclass::oid]', target)
                WHEN 'regclass[]' THEN format('ARRAY[%L::regclass]', target)
                WHEN 'text' THEN '''r/{id}'''
                WHEN 'boolean' THEN 'true'
                WHEN 'integer' THEN '1'
                ELSE 'NULL::' || type::regtype END, ', ' ORDER BY position)
            FROM unnest(proargtypes) WITH ORDINALITY argument (type, position)))
        FROM pg_proc, unnest('{scratch, report, unprotected}'::text[]) target
        WHERE pronamespace = 'epoch_guard'::regnamespace AND has_function_privilege('guest', oid, 'EXECUTE')
        ORDER BY 1";
    let calls = db.admin.query(calls, &[]).await?;
    let calls: Vec<&str> = calls.iter().map(|row| row.get(0)).collect();
    ensure!(calls.contains(&"SELECT epoch_guard.unprotect('scratch'::regclass)"));
    // With both orders, each call also comes after each other one. Many calls are refused.
    for call in calls.iter().chain(calls.iter().rev()) {
        if attempt(&guest, call).await? == OK {
            expect_undisturbed(&db, &app, call).await?;
        }
    }
    expect_undisturbed(&db, &app, "all calls").await
}
