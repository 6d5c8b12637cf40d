//! This file tests the upgrade from the last release's guard, while plain SQL and today's packages
//! write. `workflows` runs the last release's packages on today's guard.

use std::cell::Cell;
use std::fs;

use anyhow::{Result, ensure};
use epoch_guard::postgres::{PostgresGuard, VERSION};
use epoch_tests::binaries::{binary, installed};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{self, run_offline};
use epoch_tests::eventually;
use epoch_tests::postgres::Postgres;
use futures::future::try_join_all;
use tempfile::NamedTempFile;
use tokio::process::Command;
use tokio_postgres::Client;

use super::database::{Database, OK, REPORT, SUPERSEDED, admission, attempt, run};
use crate::python::Python;
use crate::typescript::PACKAGE;

/// The guard's version in `LAST_RELEASE_COMMIT` of `scripts/lib/common.sh`.
const RELEASED_VERSION: i32 = 21;
const LEVELS: [&str; 3] = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];
const INSTALLED_VERSION: &str = "SELECT max(version) FROM epoch_guard.migration";

async fn released_guard() -> Result<Database> {
    // With this patience, no successor ends a transaction that a test keeps open.
    let setup = format!("{REPORT} SELECT epoch_guard.configure('patience', '1h')");
    Database::at_version(RELEASED_VERSION, Postgres::start().await?, &setup).await
}

async fn upgrade(db: &Database) -> Result<()> {
    let chain = NamedTempFile::new()?;
    fs::write(&chain, &db.chain)?;
    let (url, chain) = (db.postgres.url("test", "db"), chain.path().display());
    let install = run_offline(format!("guard install --database {url} --bundle {chain}"));
    install.await?.exits(0, &[])?;
    assert_eq!(db.value(INSTALLED_VERSION).await?, VERSION.to_string());
    Ok(())
}

/// Returns statements that admit a new certificate, and write the row `id`.
fn write(id: usize, epoch: u64) -> String {
    let admission = admission(&format!("r/{id}"), epoch);
    format!("{admission} INSERT INTO report VALUES ({id});")
}

fn with_intent(write: &str) -> String {
    write.replacen("');", "', intent => random()::text);", 1)
}

/// Checks that no grant needs a proof, and that the guard has counted each row's write.
async fn expect_intact(db: &Database) -> Result<()> {
    run(&db.connect("app").await?, &write(999, 1)).await?;
    assert_eq!(db.alarms().await?, "");
    let revisions = db.value("SELECT sum(revision) FROM epoch_guard.fences");
    let rows = db.value("SELECT count(*) FROM report").await?;
    assert_eq!(revisions.await?, rows);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn takeovers_and_writes_go_on_during_an_upgrade() -> Result<()> {
    let db = released_guard().await?;
    let (rounds, is_done) = (LEVELS.map(|_| Cell::new(0)), Cell::new(false));
    let work = async |id: usize| {
        let worker = db.connect("app").await?;
        let level = LEVELS[id];
        let level = format!("SET default_transaction_isolation = '{level}'");
        run(&worker, &level).await?;
        let mut holder = write(id, 1);
        while !is_done.get() {
            let replaced = holder;
            holder = write(id, rounds[id].get() + 2);
            for write in [&holder, &holder, &with_intent(&holder)] {
                run(&worker, write).await?;
            }
            assert_eq!(attempt(&worker, &replaced).await?, SUPERSEDED);
            rounds[id].update(|count| count + 1);
        }
        anyhow::Ok(())
    };
    let until_all_have_written = async || {
        for count in &rounds {
            let goal = count.get() + 3;
            eventually!(count.get() >= goal);
        }
        anyhow::Ok(())
    };
    let operate = async {
        until_all_have_written().await?;
        upgrade(&db).await?;
        // A new connection writes between the older ones.
        run(&db.connect("app").await?, &write(7, 1)).await?;
        until_all_have_written().await?;
        is_done.set(true);
        Ok(())
    };
    tokio::try_join!(try_join_all((0..LEVELS.len()).map(work)), operate)?;
    expect_intact(&db).await
}

/// Keeps a transaction of each isolation level open across an upgrade. Before the upgrade, each of
/// them either writes, or only takes its snapshot.
async fn upgrade_beside_open_transactions(have_written: bool) -> Result<()> {
    let db = released_guard().await?;
    let mut open = Vec::new();
    for (level, id) in LEVELS.iter().zip([10, 20, 30]) {
        let (replaced, known) = (write(id, 1), write(id, 2));
        let client = db.connect("app").await?;
        run(&client, &format!("{replaced} {known}")).await?;
        let first = if have_written { &known } else { "SELECT 1" };
        run(&client, &format!("BEGIN ISOLATION LEVEL {level}; {first}")).await?;
        open.push((client, id, replaced, known));
    }
    upgrade(&db).await?;

    let newer = db.connect("app").await?;
    for (client, id, replaced, known) in open {
        let writes = [with_intent(&known), known, write(id, 2), write(id, 3)];
        for write in writes.iter().chain([&write(id + 1, 1)]) {
            run(&client, write).await?;
        }
        run(&client, "SAVEPOINT s").await?;
        assert_eq!(attempt(&client, &replaced).await?, SUPERSEDED, "{id}");
        run(&client, "ROLLBACK TO s; COMMIT").await?;
        run(&newer, &write(id, 4)).await?;
        assert_eq!(attempt(&client, &writes[3]).await?, SUPERSEDED, "{id}");
        run(&client, &write(id, 4)).await?;
    }
    expect_intact(&db).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn transactions_that_have_written_go_on_after_an_upgrade() -> Result<()> {
    upgrade_beside_open_transactions(true).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn transactions_with_an_older_snapshot_write_after_an_upgrade() -> Result<()> {
    upgrade_beside_open_transactions(false).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn calls_that_wait_for_a_fence_during_an_upgrade_get_the_right_answer() -> Result<()> {
    let db = released_guard().await?;
    let known: Vec<_> = (0..7).map(|id| write(id, 1)).collect();
    run(&db.admin, &known.concat()).await?;
    let barrier = admission("r/3", 2).replace(".admit(", ".advance(");
    // Each case has a transaction that locks the fence, and a call that waits for it.
    let cases = [
        (known[0].clone(), known[0].clone(), OK),
        (known[1].clone(), with_intent(&known[1]), OK),
        (known[2].clone(), write(2, 2), OK),
        (known[3].clone(), barrier, OK),
        (write(4, 2), known[4].clone(), SUPERSEDED),
        (write(5, 2), with_intent(&known[5]), SUPERSEDED),
        (write(6, 2), write(6, 1), SUPERSEDED),
        // These two scopes have no committed fence.
        (write(7, 1), with_intent(&write(7, 2)), OK),
        (write(8, 2), write(8, 1), SUPERSEDED),
    ];
    let holders = cases.iter().map(|(write, ..)| db.open("app", write));
    let holders: Vec<Client> = try_join_all(holders).await?;
    let calls = cases.iter().map(async |(_, call, expected)| {
        let code = attempt(&db.connect("app").await?, call).await?;
        assert_eq!(code, *expected, "{call}");
        Ok(())
    });
    let operate = async {
        db.until_blocked(cases.len()).await?;
        upgrade(&db).await?;
        try_join_all(holders.iter().map(|holder| run(holder, "COMMIT"))).await
    };
    tokio::try_join!(try_join_all(calls), operate)?;
    expect_intact(&db).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_upgrade_does_not_wait_for_a_backup() -> Result<()> {
    let db = released_guard().await?;
    let tables = "SELECT string_agg('epoch_guard.' || tablename, ', ') FROM pg_tables
        WHERE schemaname = 'epoch_guard'";
    let lock = format!("LOCK {} IN ACCESS SHARE MODE", db.value(tables).await?);
    let _backup = db.open("test", &lock).await?;
    upgrade(&db).await?;
    expect_intact(&db).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_rust_guard_names_the_upgrade_step_until_the_guard_is_new_enough() -> Result<()> {
    let db = Database::at_version(18, Postgres::start().await?, REPORT).await?;
    let (guard, scope) = (PostgresGuard::default(), "r/1".parse()?);
    let mut app = db.connect("app").await?;
    let message = guard.fence(&mut app, &scope).await.unwrap_err().to_string();
    for part in ["at version 18", "guard install", "(upgrade step"] {
        ensure!(message.contains(part), "{message}");
    }
    upgrade(&db).await?;
    assert_eq!(guard.fence(&mut app, &scope).await?, None);
    Ok(())
}

/// Each of these programs runs three jobs, upgrades the guard, and runs three more on the same
/// connection. Every job's second transaction is a replay.
const PYTHON_JOBS: &str = "
import epochd, os, psycopg, subprocess
with psycopg.connect(os.environ['DATABASE_URL']) as db, epochd.connect() as client:
    for id in range(6):
        if id == 3:
            subprocess.check_output([os.environ['EPOCHCTL_BIN'], 'guard', 'install'])
        with client.grant(f'r/{id}', barriers=[db] * (id % 3 == 0)) as g:
            for _ in range(2):
                with g.transaction(db, intent='job') as admission:
                    if not admission.replayed:
                        db.execute('INSERT INTO report VALUES (%s)', [id])
            with g.transaction(db):
                db.execute('UPDATE report SET body = %s WHERE id = %s', ['done', id])
";
const TYPESCRIPT_JOBS: &str = "
import { execFileSync } from 'node:child_process';
import { connect } from 'epochd';
import pg from 'pg';
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 1 });
const client = connect();
for (let id = 10; id < 16; id++) {
  if (id === 13) execFileSync(process.env.EPOCHCTL_BIN, ['guard', 'install']);
  await client.withGrant(`r/${id}`, { barriers: id % 3 ? [] : [pool] }, async (g) => {
    for (const _ of [1, 2]) {
      await g.transaction(pool, { intent: 'job' }, async (tx, { replayed }) => {
        if (!replayed) await tx.query('INSERT INTO report VALUES ($1)', [id]);
      });
    }
    await g.transaction(pool, (tx) => tx.query('UPDATE report SET body = $1 WHERE id = $2', ['done', id]));
  });
}
await pool.end();
";

#[tokio::test]
#[ignore = "needs tools (python, node, postgres): run scripts/test all"]
async fn todays_packages_write_before_and_after_an_upgrade() -> Result<()> {
    let cluster = Cluster::init_nodes(1, &[])?.started();
    let (mut cluster, postgres) = tokio::try_join!(cluster, Postgres::start())?;
    let chain = cluster.epochctl_ok(&["key", "bundle"]).await?;
    let pin = cluster.pin()?.to_string();
    let folder = tempfile::tempdir()?;
    let mut lay_out = Command::new("node");
    lay_out
        .arg(format!("{PACKAGE}/scripts/lay-out.js"))
        .arg(folder.path())
        .env("EPOCHD_TEST_NODE_MODULES", installed("node/node_modules")?);
    command_line::run(&mut lay_out).await?.exits(0, &[])?;
    let mut node = Command::new("node");
    node.args(["--input-type=module", "--eval", TYPESCRIPT_JOBS]);
    node.current_dir(&folder);
    let mut python = Python::without_cluster()?;
    python.command.args(["-c", PYTHON_JOBS]);

    for (name, program) in [("python", &mut python.command), ("node", &mut node)] {
        let install = postgres.guarded_database_at(RELEASED_VERSION, name, &pin, &chain);
        install.await?;
        postgres.sql(name, REPORT).await?;
        program
            .env("EPOCHCTL_BIN", binary("epochctl")?)
            .env("EPOCHCTL_ENDPOINTS", cluster.endpoints())
            .env("EPOCHCTL_DATABASE", postgres.url("test", name))
            .env("DATABASE_URL", postgres.url("app", name));
        command_line::run(program).await?.exits(0, &[])?;
        let result = format!("SELECT ({INSTALLED_VERSION}), count(*), count(body) FROM report");
        let result = postgres.sql(name, &result).await?;
        ensure!(result == format!("{VERSION}|6|6\n"), "{name}: {result}");
    }
    cluster.unharmed()
}
