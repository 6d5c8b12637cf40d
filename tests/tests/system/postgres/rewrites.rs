//! This file tests that the guard tells a rewrite of its tables, which loses nothing, from a reload
//! of older rows. Connections from before and after the event must agree.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line;
use epoch_tests::eventually;
use epoch_tests::postgres::program;
use tokio::process::Command;
use tokio_postgres::Client;

use super::database::{Database, NO_SKEW, NOT_READY, OK, SUPERSEDED, admission, attempt, run};
use super::restore::answer;
use super::{admit, certificate, refusal};

/// Does what `pg_repack` does to each of the guard's tables that has a key: the table gets a new
/// file, its rows get a new `xmin`, and no trigger fires.
const REPACK: &str = "SELECT format('ALTER TABLE %1$s SET UNLOGGED; ALTER TABLE %1$s SET LOGGED',
        oid::regclass)
    FROM pg_class WHERE relnamespace = 'epoch_guard'::regnamespace AND relpersistence = 'p'
        AND oid IN (SELECT indrelid FROM pg_index WHERE indisunique) \\gexec";

/// Returns a connection that has cached the plans of an admission, for new and known certificates.
async fn used_connection(db: &Database) -> Result<Client> {
    let client = db.connect("app").await?;
    // PostgreSQL keeps a statement's plan from its sixth run on.
    for epoch in 1..8 {
        run(&client, &admission("used", epoch).repeat(2)).await?;
    }
    Ok(client)
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_repack_of_the_guards_tables_asks_no_holder_for_a_proof() -> Result<()> {
    let (replaced, holder) = (admission("a", 1), admission("a", 2));
    let db = Database::new(&format!("{replaced} {holder}")).await?;
    let older = used_connection(&db).await?;
    let xmin = "SELECT xmin FROM epoch_guard.migration WHERE version = 1";
    let xmin_before = db.value(xmin).await?;
    db.postgres.sql("db", REPACK).await?;
    assert_ne!(db.value(xmin).await?, xmin_before);

    let newer = db.connect("app").await?;
    for (epoch, client) in (1..).zip([&newer, &older, &newer, &older]) {
        assert_eq!(attempt(client, &admission("b", epoch)).await?, OK);
        assert_eq!(attempt(client, &holder).await?, OK);
        assert_eq!(attempt(client, &replaced).await?, SUPERSEDED);
    }
    assert_eq!(db.alarms().await?, "");
    Ok(())
}

/// Dumps the guard's rows, lets a successor raise the fence of `a`, and reloads the dump in place.
/// `empty` is the command that empties a table.
async fn lose_a_takeover(db: &Database, empty: &str) -> Result<()> {
    let mut dump = Command::new(program("pg_dump"));
    dump.args(["--data-only", "--schema=epoch_guard", "--disable-triggers"]);
    let dump = command_line::run(dump.arg(db.postgres.url("test", "db"))).await?;
    dump.exits(0, &[])?;
    run(&db.admin, &admission("a", 2)).await?;
    let reload = format!(
        "SELECT format('{empty} %s', oid::regclass) FROM pg_class
        WHERE relnamespace = 'epoch_guard'::regnamespace AND relkind = 'r' \\gexec\n{}",
        dump.stdout
    );
    db.postgres.sql("db", &reload).await.map(drop)
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn older_and_newer_connections_notice_a_reload_of_the_guards_rows() -> Result<()> {
    for (empty, older_writes_first) in [
        ("TRUNCATE", true),
        ("DELETE FROM", true),
        ("TRUNCATE", false),
    ] {
        let replaced = admission("a", 1);
        let db = Database::new(&format!("{NO_SKEW} {replaced}")).await?;
        let older = used_connection(&db).await?;
        lose_a_takeover(&db, empty).await?;
        let newer = db.connect("app").await?;
        let [first, second] = match older_writes_first {
            true => [&older, &newer],
            false => [&newer, &older],
        };
        let case = format!("{empty}, older_writes_first = {older_writes_first}");
        assert_eq!(attempt(first, &replaced).await?, NOT_READY, "{case}");
        assert_eq!(attempt(second, &replaced).await?, NOT_READY, "{case}");

        // One connection accepts the answer to the other's challenge.
        let holder = admission("b", 1);
        let refused = refusal(first.batch_execute(&holder).await)?;
        let asked = refused.and_then(|refusal| refusal.challenge);
        let answer = answer("b", 1, &asked.context("no challenge")?);
        assert_eq!(admit(second, &answer, "b").await?, None, "{case}");
        // Only a certificate from after the cutoff passes without a proof.
        eventually!(admit(first, &certificate("c", 1), "c").await?.is_none());
        for (epoch, client) in (2..).zip([second, first, second, first]) {
            let new_grant = certificate("c", epoch);
            assert_eq!(admit(client, &new_grant, "c").await?, None, "{case}");
            assert_eq!(attempt(client, &holder).await?, OK, "{case}");
        }
    }
    Ok(())
}

/// A cached plan keeps the result of an `IMMUTABLE` function for as long as its connection lives.
#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn no_immutable_function_reads_a_table_or_the_servers_state() -> Result<()> {
    let planted = "CREATE FUNCTION epoch_guard.planted() RETURNS text IMMUTABLE LANGUAGE sql
        AS 'SELECT now()::text FROM epoch_guard.config, pg_database'";
    let db = Database::new(planted).await?;
    let readers = r"
        WITH body AS (
            SELECT proname, regexp_replace(prosrc, $$--[^\n]*|'[^']*'$$, '', 'g') AS code
            FROM pg_proc WHERE pronamespace = 'epoch_guard'::regnamespace AND provolatile = 'i'
                -- These two read only constants of the server's build.
                AND proname NOT IN ('has_tid_range_scan', 'batch_places')
        ), used AS (
            SELECT proname, name[1] FROM body, regexp_matches(code, '(\w+)\(', 'g') name
            WHERE (SELECT bool_and(provolatile <> 'i') FROM pg_proc WHERE proname = name[1])
                -- These are STABLE only because some types and encodings print by a setting.
                AND name[1] NOT IN ('format', 'concat_ws', 'convert_to', 'convert_from', 'to_jsonb',
                    'jsonb_build_object', 'array_to_string')
            UNION
            SELECT proname, name[1]
            FROM body, regexp_matches(code, '(?:FROM|JOIN|TABLE|,)\s+([\w.]+)', 'g') name
            WHERE name[1] IN (SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'v', 'S')
                UNION SELECT 'pg_catalog.' || relname FROM pg_class)
        )
        SELECT string_agg(proname || ': ' || name, ', ' ORDER BY proname, name) FROM used";
    let readers = db.value(readers).await?;
    let expected = "planted: epoch_guard.config, planted: now, planted: pg_database";
    ensure!(readers == expected, "{readers}");
    Ok(())
}
