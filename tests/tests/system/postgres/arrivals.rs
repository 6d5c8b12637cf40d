//! This file tests rows that reach a protected table without their fences.

use anyhow::{Context as _, Result, ensure};
use epoch_core::Reason;
use epoch_tests::command_line::run;
use epoch_tests::postgres::{Postgres, program};
use tokio::process::Command;

use super::command_line::{grant, installed};
use super::restore::{answer, challenge};
use super::{admit, claims, connect, first_bundle, guarded, now_s, signed};

const TABLE: &str = "CREATE TABLE @ (id int);";
const PARENT: &str = "CREATE TABLE @ (id int) PARTITION BY LIST (id);";
const PROTECT: &str = "SELECT epoch_guard.protect('@', '@/{id}');";
const LOAD: &str = "COPY @ FROM STDIN;\n1\n2\n\\.\n";
const NOT_READY: Option<Reason> = Some(Reason::NotReady);

/// Returns a certificate that was issued before the test began.
fn earlier(scope: &str) -> String {
    let mut claims = claims(scope, 1);
    claims["iat"] = (now_s() - 600).into();
    signed(&[1], "epoch+jwt", &claims)
}

async fn warnings(postgres: &Postgres) -> Result<String> {
    let sql = "SELECT problem FROM epoch_guard.problems() WHERE problem ~ 'may lack fences'";
    postgres.sql("db", sql).await
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn however_rows_arrive_the_earlier_grants_of_their_scopes_must_prove_themselves() -> Result<()>
{
    let postgres = guarded(&first_bundle(now_s())).await?;
    let app = connect(&postgres.url("app", "db")).await?;
    let unprotect = "SELECT epoch_guard.unprotect('@');";
    let mistyped = "SELECT epoch_guard.protect('@', 'wrong/{id}');";
    let disable = "ALTER TABLE @ DISABLE TRIGGER ALL;";
    let enable = "ALTER TABLE @ ENABLE TRIGGER ALL;";
    let attach = "BEGIN; CREATE TABLE part AS SELECT 1 AS id;
        ALTER TABLE @ ATTACH PARTITION part DEFAULT; COMMIT;";
    for (table, steps) in [
        ("loaded", &[TABLE, LOAD, PROTECT][..]),
        ("corrected", &[TABLE, LOAD, mistyped, PROTECT]),
        ("unprotected", &[TABLE, PROTECT, unprotect, LOAD, PROTECT]),
        ("disabled", &[TABLE, PROTECT, disable, LOAD, enable]),
        ("renewed", &[TABLE, PROTECT, disable, LOAD, enable, PROTECT]),
        ("attached", &[PARENT, PROTECT, attach]),
    ] {
        let known_scope = &format!("{table}/2");
        let known = earlier(known_scope);
        assert_eq!(admit(&app, &known, known_scope).await?, None, "{table}");
        postgres
            .sql("db", &steps.concat().replace('@', table))
            .await?;
        ensure!(warnings(&postgres).await?.contains(table), "{table}");

        // The guard refuses the old certificate with a challenge. The refusal rolls the transaction
        // back, but the challenge must stay valid.
        let scope = &format!("{table}/1");
        let old = earlier(scope);
        let refused = app
            .execute("SELECT epoch_guard.admit($1, $2)", &[&old, scope])
            .await;
        let asked = super::refusal(refused)?.and_then(|refusal| refusal.challenge);
        let answer = answer(scope, 1, &asked.context(table)?);
        assert_eq!(admit(&app, &answer, scope).await?, None, "{table}");
        assert_eq!(admit(&app, &old, scope).await?, None, "{table}");
        assert_eq!(
            admit(&app, &known, known_scope).await?,
            NOT_READY,
            "{table}"
        );
    }

    let load = [
        TABLE,
        PROTECT,
        "BEGIN; SELECT epoch_guard.override('load');",
        LOAD,
        "COMMIT",
    ];
    postgres.sql("db", &load.concat().replace('@', "t")).await?;
    let old = earlier("t/1");
    assert_eq!(admit(&app, &old, "t/1").await?, NOT_READY);
    let asked = challenge(&app, &old, "t/1")
        .await?
        .context("no challenge")?;
    assert_eq!(admit(&app, &answer("t/1", 1, &asked), "t/1").await?, None);
    assert_eq!(admit(&app, &old, "t/1").await?, None);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn ordinary_migrations_ask_no_holder_for_a_proof() -> Result<()> {
    let postgres = guarded(&first_bundle(now_s())).await?;
    let app = connect(&postgres.url("app", "db")).await?;
    let admit_known = super::protect::admit("t/0");
    let new_partition = format!(
        "{admit_known}; CREATE TABLE part PARTITION OF t DEFAULT;
        BEGIN; {admit_known}; INSERT INTO t VALUES (0); COMMIT"
    );
    let alter = "ALTER TABLE t ADD body float8 DEFAULT random(); VACUUM FULL FREEZE pg_trigger";
    for (id, step) in (1..).zip([PARENT, PROTECT, &new_partition, PROTECT, alter]) {
        postgres.sql("db", &step.replace('@', "t")).await?;
        let scope = &format!("t/{id}");
        assert_eq!(admit(&app, &earlier(scope), scope).await?, None, "{step}");
        assert_eq!(warnings(&postgres).await?, "", "{step}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn the_dump_of_one_table_opens_nothing_to_a_replaced_worker() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let database = format!("--database {}", postgres.url("test", "postgres"));
    let pin = shell.cluster.pin()?;
    let install = format!("guard install {database} --pin {pin} --owner owner --writer app");
    shell.json(install).await?;

    let replaced = grant(&shell, "r/1").await?;
    shell.json("revoke r/1").await?;
    let successor = grant(&shell, "r/1").await?;
    let write = format!(
        "BEGIN; SELECT epoch_guard.admit('{successor}', 'r/1'); INSERT INTO report VALUES (1); COMMIT"
    );
    postgres.sql("db", &write).await?;
    let mut dump = Command::new(program("pg_dump"));
    let dump = run(dump.arg("--table=report").arg(postgres.url("test", "db"))).await?;
    postgres.sql("postgres", &dump.stdout).await?;

    let status = &*format!("guard status {database}");
    ensure!(shell.table(status).await?.contains("may lack fences"));
    let app = connect(&postgres.url("app", "postgres")).await?;
    assert_eq!(admit(&app, &replaced, "r/1").await?, NOT_READY);
    let new = grant(&shell, "r/2").await?;
    assert_eq!(admit(&app, &new, "r/2").await?, None);

    shell.json(format!("guard reseed {database}")).await?;
    assert_eq!(admit(&app, &successor, "r/1").await?, None);
    assert_eq!(shell.json(status).await?["problems"], serde_json::json!([]));
    shell.cluster.unharmed()
}
