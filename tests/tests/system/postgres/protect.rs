//! This file tests protected tables, privileges, and the bounds of the guard's own tables.

use anyhow::{Result, ensure};
use epoch_guard::postgres::{Schema, install_sql};
use epoch_tests::postgres::Postgres;

use super::{certificate, first_bundle, guarded, now_s};

pub(super) const NOT_ADMITTED: &str = "ZE007";
const DENIED: &str = "42501";

/// Runs each statement as `user` in its own transaction, after `before`. Each statement must fail
/// with its SQLSTATE, or succeed if that is empty.
pub(super) async fn expect(
    postgres: &Postgres,
    user: &str,
    before: &str,
    cases: &[(&str, &str)],
) -> Result<()> {
    let client = super::connect(&postgres.url(user, "db")).await?;
    for (statement, expected) in cases {
        client.batch_execute(&format!("BEGIN; {before}")).await?;
        let error = client.batch_execute(statement).await.err();
        let code = error
            .as_ref()
            .and_then(|e| e.code())
            .map_or("", |code| code.code());
        ensure!(code == *expected, "{statement}: {error:?}");
        client.batch_execute("ROLLBACK").await?;
    }
    Ok(())
}

pub(super) fn admit(scope: &str) -> String {
    let certificate = certificate(scope, 1);
    format!("SELECT epoch_guard.admit('{certificate}', $s${scope}$s$)")
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_row_changes_only_in_a_transaction_that_admitted_its_scope() -> Result<()> {
    let postgres = guarded(&first_bundle(now_s())).await?;
    let tables = r#"SET ROLE guard_owner;
        CREATE TABLE parent (id int PRIMARY KEY);
        CREATE TABLE report (id int UNIQUE REFERENCES parent ON DELETE CASCADE, body text);
        CREATE TABLE heir () INHERITS (report);
        CREATE TABLE "Day's" ("On" date, id int, at timestamptz) PARTITION BY LIST (id);
        CREATE TABLE day_1 PARTITION OF "Day's" FOR VALUES IN (1);
        CREATE TABLE day_2 PARTITION OF "Day's" FOR VALUES IN (2);
        INSERT INTO parent VALUES (1), (2), (3); INSERT INTO report VALUES (1), (2);
        INSERT INTO "Day's" VALUES ('2026-01-31', 1);
        SELECT epoch_guard.protect('report', 'old/{id}'), epoch_guard.protect('report', 'r/{ ID }');
        SELECT epoch_guard.protect('"Day''s"', $$it's \ {{{On}}}/{id}$$);
        GRANT ALL ON ALL TABLES IN SCHEMA public TO app;"#;
    postgres.sql("db", tables).await?;

    let barrier = admit("r/2").replace("admit", "advance");
    let in_savepoint = format!(
        "SAVEPOINT s; {}; ROLLBACK TO s; DELETE FROM report",
        admit("r/2")
    );
    let cases = [
        ("UPDATE report SET body = 'x' WHERE id = 1", ""),
        (
            "DELETE FROM report WHERE id = 1; INSERT INTO report VALUES (1)",
            "",
        ),
        (
            &format!("{}; UPDATE report SET id = 3 WHERE id = 1", admit("r/3")),
            "",
        ),
        ("UPDATE report SET body = 'x'", NOT_ADMITTED),
        ("UPDATE report SET id = 3 WHERE id = 1", NOT_ADMITTED),
        ("UPDATE report SET id = NULL WHERE id = 1", NOT_ADMITTED),
        (
            "INSERT INTO report VALUES (2) ON CONFLICT (id) DO UPDATE SET body = 'x'",
            NOT_ADMITTED,
        ),
        ("INSERT INTO heir VALUES (2)", NOT_ADMITTED),
        ("DELETE FROM parent WHERE id = 2", NOT_ADMITTED),
        ("TRUNCATE parent CASCADE", NOT_ADMITTED),
        ("TRUNCATE day_1", NOT_ADMITTED),
        (&format!("{barrier}; DELETE FROM report"), NOT_ADMITTED),
        (&in_savepoint, NOT_ADMITTED),
        (
            "SET LOCAL DateStyle = 'German'; UPDATE day_1 SET at = now()",
            "",
        ),
        (r#"UPDATE "Day's" SET id = 2"#, NOT_ADMITTED),
        ("SELECT epoch_guard.unprotect('report')", DENIED),
        ("SELECT epoch_guard.protect('report', 'r/1')", DENIED),
    ];
    let before = [admit("r/1"), admit(r"it's \ {2026-01-31}/1")].join(";");
    expect(&postgres, "app", &before, &cases).await?;

    let cases = [
        (
            "SET LOCAL session_replication_role = replica; DELETE FROM day_1",
            NOT_ADMITTED,
        ),
        (
            "ALTER TABLE report RENAME id TO number; DELETE FROM report",
            NOT_ADMITTED,
        ),
        (
            r#"SELECT epoch_guard.unprotect('"Day''s"'); DELETE FROM day_1; TRUNCATE day_1"#,
            "",
        ),
        (r#"SELECT epoch_guard.protect('"Day''s"', '{at}')"#, "ZE009"),
        ("SELECT epoch_guard.protect('report', 'r/{none}')", "ZE009"),
        ("SELECT epoch_guard.protect('report', 'r/{id')", "ZE009"),
        ("SELECT epoch_guard.protect('pg_tables', 'r')", "ZE009"),
    ];
    expect(&postgres, "test", "", &cases).await
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_writer_cannot_touch_the_guard_whatever_the_default_privileges_grant() -> Result<()> {
    let postgres = Postgres::start().await?;
    let guard = install_sql(&Schema::default());
    // The owner has an empty schema, and no right to create one.
    let install = format!(
        "CREATE ROLE owner; CREATE ROLE app LOGIN; CREATE ROLE other LOGIN; CREATE DATABASE db;
        \\connect db
        CREATE SCHEMA epoch_guard AUTHORIZATION owner; SET ROLE owner;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO app;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON FUNCTIONS TO app;
        {guard}
        SELECT epoch_guard.pin('{}'), epoch_guard.allow('app');
        SELECT epoch_guard.import_bundles('{{\"bundles\": [\"{}\"]}}');",
        super::pin(),
        first_bundle(now_s()),
    );
    postgres.sql("postgres", &install).await?;

    let attempts = [
        "UPDATE epoch_guard.fence SET epoch = 9",
        "TRUNCATE epoch_guard.fence",
        "TABLE epoch_guard.intent",
        "SELECT epoch_guard.probe_ledger()",
        "DELETE FROM epoch_guard.intent",
        "DELETE FROM epoch_guard.refusal",
        "UPDATE epoch_guard.comb_entry SET addend = (0, 0, 0)",
        "UPDATE epoch_guard.config SET keys = '{}'",
        "SELECT epoch_guard.pin('x', true)",
        "SELECT epoch_guard.configure('skew', '1h')",
        "SELECT epoch_guard.reseed(NULL, 1, '[]', 1)",
        "SELECT epoch_guard.stop_forgetting('a')",
        "SELECT epoch_guard.sweep()",
        "DELETE FROM epoch_guard.floor",
        "SELECT setval('epoch_guard.floor_epoch_bound', 0)",
        "SELECT epoch_guard.allow('other')",
        "CREATE TABLE epoch_guard.mine ()",
    ];
    let cases = attempts.map(|attempt| (attempt, DENIED));
    expect(&postgres, "app", &admit("a"), &cases).await?;
    expect(&postgres, "other", "", &[(&admit("a"), DENIED)]).await?;

    // The caller's own functions never run with the owner's rights, even if they come first in its
    // search path.
    let trap = "CREATE SCHEMA trap AUTHORIZATION app; SET ROLE app;
        CREATE FUNCTION trap.sha256(bytea) RETURNS bytea LANGUAGE sql AS 'SELECT (1/0)::text::bytea'";
    postgres.sql("db", trap).await?;
    let path = "SET LOCAL search_path = trap, pg_catalog";
    let cases = [(&*admit("a"), ""), ("SELECT sha256('')", "22012")];
    expect(&postgres, "app", path, &cases).await
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn intents_outcomes_and_refusals_are_bounded() -> Result<()> {
    let postgres = guarded(&first_bundle(now_s())).await?;
    let token = certificate("a", 1);
    let writes = |from: u32| {
        format!(
            "SELECT FROM generate_series({from}, {from} + 127) n,
                epoch_guard.admit('{token}', 'a', n::text);
            SELECT min(number), max(number) FROM epoch_guard.intent;"
        )
    };
    let script = format!(
        r#"SELECT FROM epoch_guard.configure('intents_per_scope', '100'); {}
        SELECT FROM epoch_guard.configure('intents-per-scope', 'Unlimited'); {}
        SELECT FROM epoch_guard.configure('refusals', '3');
        SELECT FROM generate_series(1, 9) n,
            epoch_guard.record_refusal(jsonb_build_object('reason', n::text, 'message', ''));
        SELECT string_agg(reason, '' ORDER BY number) FROM epoch_guard.refusals;"#,
        writes(0),
        writes(128),
    );
    let rows = postgres.sql("db", &script).await?;
    let rows: Vec<_> = rows.split_whitespace().collect();
    assert_eq!(rows, ["29|128", "29|256", "789"]);

    let before = format!("SELECT epoch_guard.admit('{token}', 'a', 'new')");
    let long = format!("SELECT epoch_guard.admit('{token}', 'a', repeat('é', 129))");
    let cases = [
        (
            "SELECT epoch_guard.finish('a', 'new', repeat('x', 65536))",
            "",
        ),
        (
            "SELECT epoch_guard.finish('a', 'new', repeat('x', 65537))",
            "ZE010",
        ),
        (
            "SELECT epoch_guard.finish('a', '255', 'another outcome')",
            "ZE009",
        ),
        (&long, "ZE009"),
        ("SELECT epoch_guard.admit('x', '')", "ZE009"),
        ("SELECT epoch_guard.admit('x', E'a\\n')", "ZE009"),
        ("SELECT epoch_guard.admit('x', repeat('x', 513))", "ZE009"),
        ("SELECT epoch_guard.record_refusal('[]')", "ZE009"),
    ];
    expect(&postgres, "app", &before, &cases).await
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn serializable_writers_of_different_scopes_do_not_conflict() -> Result<()> {
    let postgres = guarded(&first_bundle(now_s())).await?;
    let table = format!(
        "CREATE TABLE log (scope text); SELECT epoch_guard.protect('log', '{{scope}}');
        {}; {}; ANALYZE",
        admit("a"),
        admit("b")
    );
    postgres.sql("db", &table).await?;
    let mut writers = Vec::new();
    for scope in ["a", "b"] {
        let writer = super::connect(&postgres.url("test", "db")).await?;
        let write = format!(
            "BEGIN ISOLATION LEVEL SERIALIZABLE; {};
            SELECT epoch_guard.admit('{}', '{scope}', 'intent'); INSERT INTO log VALUES ('{scope}')",
            admit(scope),
            certificate(scope, 1),
        );
        writer.batch_execute(&write).await?;
        writers.push(writer);
    }
    for writer in writers {
        writer.batch_execute("COMMIT").await?;
    }
    assert_eq!(postgres.sql("db", "TABLE log").await?, "a\nb\n");
    Ok(())
}
