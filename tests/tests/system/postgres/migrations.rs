//! This file tests scope templates that would be ambiguous, dropped columns, and writes without a
//! certificate.

use anyhow::Result;
use epoch_guard::postgres::PostgresGuard;
use epoch_tests::command_line::run;
use epoch_tests::postgres::program;
use tokio::process::Command;

use super::command_line::installed;
use super::protect::{NOT_ADMITTED, admit, expect};
use super::{first_bundle, guarded, now_s};

const INVALID: &str = "ZE009";
const NOT_READY: &str = "ZE008";

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn no_two_rows_share_a_scope_and_no_key_has_two() -> Result<()> {
    let postgres = guarded(&first_bundle(now_s())).await?;
    let tables = "CREATE EXTENSION citext; CREATE DOMAIN mail AS citext; CREATE DOMAIN login AS mail;
        CREATE TABLE t (tenant text, id text, n int, u uuid, x numeric, price numeric(9, 2),
            loose citext, login login);
        CREATE TABLE dashes (LIKE t); CREATE TABLE numbers (LIKE t);
        SELECT epoch_guard.protect('t', 't/{tenant}/{id}'), epoch_guard.protect('dashes', '{n}-{tenant}--{id}'),
            epoch_guard.protect('numbers', '{x}/{price}')";
    postgres.sql("db", tables).await?;
    let scopes = ["t/acme/eu/1", "-1-a---b", "1.5/2.50"].map(admit).join(";");
    let cases = [
        ("INSERT INTO t VALUES ('acme', 'eu/1')", ""),
        ("INSERT INTO t VALUES ('acme/eu', '1')", INVALID),
        ("INSERT INTO dashes VALUES ('a', '-b', -1)", ""),
        ("INSERT INTO dashes VALUES ('a-', 'b', -1)", INVALID),
        ("INSERT INTO numbers (x, price) VALUES (1.5, 2.5)", ""),
        ("INSERT INTO numbers (x, price) VALUES (1.50, 2.5)", INVALID),
        ("SELECT epoch_guard.protect('t', '{u}{id}')", ""),
        ("SELECT epoch_guard.protect('t', '{n}{id}')", INVALID),
        ("SELECT epoch_guard.protect('t', '{loose}')", INVALID),
        ("SELECT epoch_guard.protect('t', '{login}')", INVALID),
    ];
    expect(&postgres, "test", &scopes, &cases).await?;

    // Only a server that was built with ICU has such collations.
    let collation = "CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        ALTER TABLE t ADD name text COLLATE loose";
    if postgres.psql("db", collation).await?.code == Some(0) {
        let refused = postgres.psql("db", "SELECT epoch_guard.protect('t', '{name}')");
        refused
            .await?
            .exits(3, &[INVALID, "collation public.loose"])?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_dropped_column_stops_writes_until_the_owner_decides() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let status = format!("guard status --database {}", postgres.url("test", "db"));
    let migration = "ALTER TABLE report ADD body text; ALTER TABLE report DROP id CASCADE";
    let earlier = super::connect(&postgres.url("test", "db")).await?;
    let snapshot = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1";
    earlier.batch_execute(snapshot).await?;
    postgres.sql("db", migration).await?;
    // The write must be refused although the earlier transaction's snapshot, from before the
    // migration, still shows the row triggers.
    let refused = super::refusal(
        earlier
            .batch_execute("INSERT INTO report VALUES ('x')")
            .await,
    )?;
    assert!(refused.is_some_and(|refusal| refusal.check == "unprotected"));
    let forged = "SELECT set_config('epochd.checked', 'report'::regclass::oid::text, true);
        INSERT INTO report VALUES ('x')";
    let cases = [
        (forged, NOT_READY),
        ("INSERT INTO report VALUES ('x')", NOT_READY),
        ("UPDATE report SET body = 'x'", NOT_READY),
        ("DELETE FROM report", NOT_READY),
        (
            "ALTER TABLE report ADD id int; DELETE FROM report",
            NOT_READY,
        ),
        (
            "SELECT epoch_guard.unprotect('report'); DELETE FROM report",
            "",
        ),
    ];
    expect(&postgres, "test", "", &cases).await?;
    assert_eq!(shell.run(&*status).await?.code, Some(1));

    let again = "SELECT epoch_guard.protect('report', 'r/{body}')";
    postgres.sql("db", again).await?;
    let cases = [("INSERT INTO report VALUES ('x')", NOT_ADMITTED)];
    expect(&postgres, "test", "", &cases).await?;
    shell.json(&*status).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_maintainer_writes_in_one_transaction_with_a_recorded_reason() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let setup = "CREATE ROLE person LOGIN; GRANT ALL ON report TO person, app";
    postgres.sql("db", setup).await?;
    let database = format!("--database {}", postgres.url("test", "db"));
    let status = shell.json(format!("guard install {database} --maintainer person"));
    assert_eq!(status.await?["maintainers"][0], "person");
    let certificate = super::command_line::grant(&shell, "r/1").await?;
    let mut app = super::connect(&postgres.url("app", "db")).await?;
    assert_eq!(super::admit(&app, &certificate, "r/1").await?, None);

    let (reason, insert) = (
        "SELECT epoch_guard.override('ticket 7')",
        "INSERT INTO report VALUES (1), (1), (2)",
    );
    let person = super::connect(&postgres.url("person", "db")).await?;
    let change = format!("BEGIN; {reason}; {insert}");
    person.batch_execute(&change).await?;
    // During the override, other transactions can read, and are still fenced.
    let cases = [
        ("TABLE report", ""),
        (reason, NOT_ADMITTED),
        ("INSERT INTO report VALUES (3)", NOT_ADMITTED),
    ];
    expect(&postgres, "app", "", &cases).await?;
    person.batch_execute("COMMIT").await?;

    let cases = [
        (insert, NOT_ADMITTED),
        (&format!("{reason}; TRUNCATE report"), ""),
        (
            &format!("SAVEPOINT s; {reason}; ROLLBACK TO s; {insert}"),
            NOT_ADMITTED,
        ),
        ("SELECT epoch_guard.override(' ')", INVALID),
    ];
    expect(&postgres, "person", "", &cases).await?;
    // The override raises the revision, so a holder that has read before the change notices it.
    let revision = postgres.sql(
        "db",
        "SELECT revision FROM epoch_guard.fences ORDER BY scope",
    );
    assert_eq!(revision.await?, "2\n1\n");
    let fence = PostgresGuard::default()
        .fence(&mut app, &"r/2".parse()?)
        .await?;
    assert!(fence.is_some_and(|fence| fence.holder.is_none()));
    let certificate = super::command_line::grant(&shell, "r/2").await?;
    assert_eq!(super::admit(&app, &certificate, "r/2").await?, None);
    let listed = shell.json(format!("guard overrides {database}")).await?;
    let [only] = listed["overrides"]
        .as_array()
        .map_or(&[][..], Vec::as_slice)
    else {
        anyhow::bail!("{listed}");
    };
    assert_eq!([&only["role"], &only["reason"]], ["person", "ticket 7"]);
    for (limit, is_cut) in [(0, true), (1, false)] {
        let line = format!("guard overrides {database} --limit {limit}");
        let output = shell.run(line).await?;
        assert_eq!(output.stderr.contains("cut at --limit"), is_cut);
    }

    let revoke = "SELECT epoch_guard.allow_override('person', false)";
    postgres.sql("db", revoke).await?;
    expect(&postgres, "person", "", &[(reason, NOT_ADMITTED)]).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_guard_from_a_schema_only_dump_is_named_and_mended() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let mut dump = Command::new(program("pg_dump"));
    let dump = run(dump.arg("--schema-only").arg(postgres.url("test", "db"))).await?;
    let restore = format!("CREATE DATABASE copy;\n\\connect copy\n{}", dump.stdout);
    postgres.sql("db", &restore).await?;
    let (url, pin) = (postgres.url("test", "copy"), shell.cluster.pin()?);
    let status = shell.run(format!("guard status --database {url}")).await?;
    status.exits(1, &["schema-only", "guard install"])?;

    let installed = shell.json(format!("guard install --database {url} --pin {pin}"));
    assert_eq!(installed.await?["problems"], serde_json::json!([]));
    let certificate = super::command_line::grant(&shell, "r/1").await?;
    let app = super::connect(&postgres.url("app", "copy")).await?;
    assert_eq!(super::admit(&app, &certificate, "r/1").await?, None);
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn after_each_migration_the_status_shows_what_is_enforced() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let status = format!("guard status --database {}", postgres.url("test", "db"));
    let two_columns = "ADD b date; SELECT epoch_guard.protect('report', '{{ new.x }}{ A }/{b}')";
    let swap = "RENAME a TO c; ALTER TABLE report RENAME b TO a; ALTER TABLE report RENAME c TO b";
    let odd = r#"public.report: {{ new.x }}{b}/{It's "é" x}"#;
    for (change, code, protects) in [
        ("RENAME id TO a", 0, "public.report: r/{a}"),
        (two_columns, 0, "public.report: {{ new.x }}{a}/{b}"),
        (swap, 0, "public.report: {{ new.x }}{b}/{a}"),
        (r#"RENAME a TO "It's ""é"" x""#, 0, odd),
        ("DISABLE TRIGGER epoch_protect_delete", 1, ""),
        ("ENABLE REPLICA TRIGGER epoch_protect_delete", 1, ""),
        ("ENABLE TRIGGER ALL", 0, odd),
        (
            "ADD id int; CREATE TABLE heir () INHERITS (report)",
            0,
            &format!("{}{odd}", odd.replace("report", "heir")),
        ),
        ("DROP b CASCADE; DROP TABLE heir", 1, ""),
        (
            "ADD b int; SELECT epoch_guard.protect('report', 'r')",
            0,
            "public.report: r",
        ),
        ("RENAME TO archive", 0, "public.archive: r"),
    ] {
        postgres
            .sql("db", &format!("ALTER TABLE report {change}"))
            .await?;
        let shown = shell.run(&*status).await?;
        let tables = shown
            .stdout
            .lines()
            .filter_map(|line| line.strip_prefix("protects"));
        let tables: String = tables.map(str::trim).collect();
        assert_eq!((shown.code, &*tables), (Some(code), protects), "{change}");
    }
    shell.cluster.unharmed()
}
