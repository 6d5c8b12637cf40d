//! This file tests that a raised fence survives a crash and a trusted failover, whatever
//! `synchronous_commit` is set to.

use anyhow::{Context as _, Result, bail};
use epoch_tests::postgres::Postgres;
use epoch_tests::{eventually, wait};
use rustix::process::{Pid, Signal, kill_process};
use tokio_postgres::Client;
use tokio_postgres::types::PgLsn;

use super::database::{Database, NO_SKEW, SUPERSEDED, admission, attempt, run};
use super::{certificate, connect};

const WAITS_FOR_STANDBY: &str =
    "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')";

/// Starts a server that demands a synchronous standby, and has none. By default, commits do not
/// wait for it. The WAL writer is slow, so an asynchronous commit stays in memory.
async fn primary(setup: &str) -> Result<Database> {
    let postgres = Postgres::start_with(&[
        "synchronous_standby_names=*",
        "synchronous_commit=local",
        "wal_writer_delay=10s",
        "wal_writer_flush_after=1GB",
        "autovacuum=off",
    ]);
    Database::on(postgres.await?, &format!("{NO_SKEW} {setup}")).await
}

/// How far a transaction's WAL had to get before its commit returned.
#[derive(Debug, PartialEq, Eq)]
enum Durability {
    Memory,
    Disk,
    Standby,
}

/// Commits the open transaction. If the commit waits for the standby, this cancels the wait.
async fn commit(db: &Database, client: &Client) -> Result<Durability> {
    let position = async |function: &str| {
        let row = db.admin.query_one(function, &[]).await?;
        anyhow::Ok(row.get::<_, PgLsn>(0))
    };
    let before_commit = position("SELECT pg_current_wal_insert_lsn()").await?;
    let mut commit = Box::pin(run(client, "COMMIT"));
    tokio::select! {
        committed = &mut commit => committed?,
        waits = db.until(WAITS_FOR_STANDBY) => {
            waits?;
            let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
            tokio::try_join!(run(&db.admin, cancel), commit)?;
            return Ok(Durability::Standby);
        }
    }
    match position("SELECT pg_current_wal_flush_lsn()").await? > before_commit {
        true => Ok(Durability::Disk),
        false => Ok(Durability::Memory),
    }
}

async fn trust_failover(db: &Database) -> Result<()> {
    let configure = "SELECT epoch_guard.configure('trust_failover', 'on')";
    commit(db, &db.open("test", configure).await?)
        .await
        .map(drop)
}

/// Raises fences in each way, while the role or the transaction sets `synchronous_commit` to
/// `level`.
async fn expect_of_every_raise(db: &Database, level: &str, expected: &Durability) -> Result<()> {
    let role = format!("ALTER ROLE app SET synchronous_commit = {level}");
    run(&db.admin, &role).await?;
    let app = db.connect("app").await?;
    let set = format!("SET LOCAL synchronous_commit = {level}");
    let immediate = "SET CONSTRAINTS ALL IMMEDIATE;".repeat(3);
    let hidden = "DO 'BEGIN EXECUTE ''SET CON'' || ''STRAINTS ALL IMMEDIATE''; END';";
    for function in ["admit", "advance", "admit_at_once", "advance_at_once"] {
        let scripts = [
            "RAISE".to_owned(),
            format!("{set}; RAISE"),
            format!("RAISE; {set}"),
            format!("RAISE; SET synchronous_commit = {level}"),
            format!("SAVEPOINT s; RAISE; RELEASE s; {set}"),
            format!("RAISE; SET CONSTRAINTS ALL IMMEDIATE; {set}"),
            format!("SET CONSTRAINTS ALL IMMEDIATE; RAISE; {set}"),
            format!("RAISE; {immediate} {set}"),
            format!("RAISE; SET TRANSACTION READ ONLY; {set}"),
            format!("RAISE; {hidden} {set}"),
            format!("RAISE; {} {set}", hidden.repeat(2)),
            format!("RAISE; {} {set}", hidden.repeat(3)),
            format!("RAISE; SAVEPOINT s; {immediate} ROLLBACK TO s; {set}"),
        ];
        // The first script creates the scope's fence, and the others raise it.
        let scope = format!("{level}/{function}");
        for (epoch, script) in (1..).zip(scripts) {
            let certificate = certificate(&scope, epoch);
            let raise = format!("SELECT FROM epoch_guard.{function}('{certificate}', '{scope}')");
            run(&app, &format!("BEGIN; {}", script.replace("RAISE", &raise))).await?;
            assert_eq!(&commit(db, &app).await?, expected, "{scope}: {script}");
            let fence = format!("SELECT epoch FROM epoch_guard.fences WHERE scope = '{scope}'");
            assert_eq!(db.value(&fence).await?, epoch.to_string(), "{scope}");
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_raise_reaches_the_disk_and_waits_for_no_standby_that_is_not_trusted() -> Result<()> {
    let db = primary("").await?;
    expect_of_every_raise(&db, "off", &Durability::Disk).await?;
    expect_of_every_raise(&db, "local", &Durability::Disk).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn with_trust_failover_a_raise_waits_for_the_standby() -> Result<()> {
    let db = primary("").await?;
    trust_failover(&db).await?;
    expect_of_every_raise(&db, "off", &Durability::Standby).await?;
    expect_of_every_raise(&db, "local", &Durability::Standby).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_read_only_transaction_cannot_use_up_the_trigger_of_its_commit() -> Result<()> {
    let db = primary("").await?;
    let raise = admission("a", 1) + "SET TRANSACTION READ ONLY";
    let app = db.open("app", &raise).await?;
    assert_eq!(
        attempt(&app, "SET CONSTRAINTS ALL IMMEDIATE").await?,
        "25006"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_barrier_that_is_retried_after_a_cancelled_wait_waits_again() -> Result<()> {
    let db = primary("ALTER ROLE app SET synchronous_commit = off").await?;
    trust_failover(&db).await?;
    for function in ["advance", "advance_at_once"] {
        let certificate = certificate(function, 1);
        let barrier = format!("SELECT FROM epoch_guard.{function}('{certificate}', '{function}')");
        // The first try raises the fence on the primary alone, and makes the certificate known.
        for try_number in 1..=2 {
            let durability = commit(&db, &db.open("app", &barrier).await?).await?;
            assert_eq!(
                durability,
                Durability::Standby,
                "{function}, try {try_number}"
            );
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_acknowledged_barrier_holds_on_the_promoted_standby() -> Result<()> {
    let old = admission("a", 1);
    let setup = format!("{old} ALTER ROLE app SET synchronous_commit = off");
    let db = primary(&setup).await?;
    trust_failover(&db).await?;
    let mut standby = db.postgres.standby().await?;
    standby.stop()?;

    let successor = db.connect("app").await?;
    let barrier = admission("a", 2).replace(".admit(", ".advance(");
    let mut barrier = Box::pin(run(&successor, &barrier));
    tokio::select! {
        early = &mut barrier => bail!("the barrier ended while the standby was away: {early:?}"),
        waits = db.until(WAITS_FOR_STANDBY) => waits?,
    }
    standby.start_again().await?;
    barrier.await?;

    standby.sql("db", "SELECT pg_promote()").await?;
    let replaced = connect(&standby.url("app", "db")).await?;
    assert_eq!(attempt(&replaced, &old).await?, SUPERSEDED);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_raise_survives_the_recovery_after_a_backend_is_killed() -> Result<()> {
    let old = admission("a", 1);
    let db = primary(&old).await?;
    let backend = db.value("pg_backend_pid()").await?.parse()?;
    let backend = Pid::from_raw(backend).context("process id 0")?;
    let raise = admission("a", 2) + "SET LOCAL synchronous_commit = off; COMMIT";
    let successor = db.open("app", &raise).await?;

    // The postmaster ends all other backends, and recovers from the WAL on disk. Its start time
    // stays the same.
    kill_process(backend, Signal::KILL)?;
    eventually!(successor.is_closed());
    let replaced = wait::until("the server has recovered", async || db.connect("app").await);
    assert_eq!(attempt(&replaced.await?, &old).await?, SUPERSEDED);
    Ok(())
}
