//! This file tests rules and floors through the command line, upgrades and restores.

use anyhow::{Result, ensure};
use epoch_guard::postgres::{Schema, install_sql};
use epoch_tests::command_line::run;
use epoch_tests::postgres::{Postgres, guard_sql, program};
use epoch_tests::wait;
use serde_json::json;
use tokio::process::Command;

use super::super::command_line::{grant, installed};
use super::super::{INCARNATION, connect, first_bundle, now_s, pin};
use super::{BELOW_FLOOR, Database, admit, admit_once, answer, epoch_now};

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn the_owner_sets_rules_and_a_real_grant_is_forgotten() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let database = format!("--database {}", postgres.url("test", "db"));
    let guard = async |command: &str| shell.run(format!("guard {command} {database}")).await;
    for (command, code, part) in [
        ("forget r/", 2, "--after"),
        ("forget r/ --after 1d", 2, "intent_age"),
        ("forget r/* --after 30d", 2, "plain text"),
        ("forget r/ --off", 2, "no rule"),
        ("forget r/ --after 90d", 0, "r/ after 90d"),
        ("install --set intent_age=91d", 2, "90 days"),
        ("forget r/x --after 99d", 0, "r/x after 99d"),
        ("forget r/x --off", 2, "would go on"),
        ("install --set intents_per_scope=5", 0, "twice"),
        ("install --set intent_age=0", 0, "for only 00:00:00"),
        ("install --set intent_age=30", 0, "for only 00:00:30"),
        ("install --set intent_age=1s", 0, "intent_age=00:00:01"),
        ("forget r/ --after 1s", 0, "r/ after 1s"),
    ] {
        let output = guard(command).await?;
        output.exits(code, &[])?;
        ensure!(
            output.stdout.contains(part) || output.stderr.contains(part),
            "{output:?}"
        );
    }
    let late = format!("advance --scope r/1 {}", grant(&shell, "r/1").await?);
    guard(&late).await?.exits(0, &[])?;
    wait::until("the scope is forgotten", async || {
        let revoked = shell.json("revoke other --free").await?;
        let certificate = revoked["certificate"].as_str().unwrap_or_default();
        guard(&format!("advance --scope other {certificate}"))
            .await?
            .exits(0, &[])?;
        ensure!(
            !postgres
                .sql("db", "TABLE epoch_guard.floor")
                .await?
                .is_empty()
        );
        Ok(())
    })
    .await?;
    let status = guard("forget r/ --off").await?.stdout;
    ensure!(
        status.contains("r/ at epoch") && !status.contains("r/ after"),
        "{status}"
    );
    guard(&late).await?.exits(4, &["acquire again"])?;

    ensure!(!guard("status").await?.stdout.contains("newer trust bundle"));
    shell.json("key rotate").await?;
    wait::until("the status warns", async || {
        ensure!(guard("status").await?.stdout.contains("newer trust bundle"));
        Ok(())
    })
    .await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn an_upgrade_to_floors_waits_for_an_open_write_and_dates_its_fences() -> Result<()> {
    let postgres = Postgres::start().await?;
    let url = postgres.url("test", "postgres");
    let (owner, writer) = tokio::try_join!(connect(&url), connect(&url))?;
    owner.batch_execute(&guard_sql(14)?).await?;
    let chain = json!({ "bundles": [first_bundle(now_s())] });
    let trust = format!(
        "SELECT epoch_guard.pin('{}'), epoch_guard.import_bundles('{chain}')",
        pin()
    );
    owner.batch_execute(&trust).await?;
    let (unused, write) = (admit_once("jobs/a", 2), admit_once("kept/a", 2));
    let open = format!("BEGIN; {unused} {write}");
    writer.batch_execute(&open).await?;
    let script = install_sql(&Schema::default());
    let commit = async {
        let waiting = wait::until("the upgrade waits", async || {
            let sql = "SELECT FROM pg_locks WHERE NOT granted";
            Ok(writer.query_one(sql, &[]).await?)
        });
        waiting.await?;
        anyhow::Ok(writer.batch_execute("COMMIT").await?)
    };
    let upgrade = async { anyhow::Ok(owner.batch_execute(&script).await?) };
    tokio::try_join!(upgrade, commit)?;
    assert_eq!(answer(&writer, &write).await, "1");

    // The fence has no recorded time of last use, so its age counts from the upgrade.
    let forget = "SELECT epoch_guard.forget('jobs/', '30d')";
    let later = "DELETE FROM epoch_guard.intent; DELETE FROM epoch_guard.sweep_pass;
        UPDATE epoch_guard.migration SET applied_at = applied_at - interval '20d' WHERE version = 17";
    for expected in ["EPOCH_SUPERSEDED fence", BELOW_FLOOR] {
        owner.batch_execute(&format!("{later}; {forget}")).await?;
        writer.batch_execute(&super::bystander()).await?;
        assert_eq!(answer(&writer, &admit("jobs/a", 1)).await, expected);
    }
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn a_floor_survives_a_dump_a_reseed_and_lost_sequences() -> Result<()> {
        let db = Database::new().await?;
        db.run(&admit("jobs/a", 2)).await?;
        db.pass_and_sweep("31d").await?;
        let dump = run(Command::new(program("pg_dump")).arg(db.postgres.url("test", "db"))).await?;
        let restore = format!("CREATE DATABASE copy;\n\\connect copy\n{}", dump.stdout);
        db.postgres.sql("db", &restore).await?;
        let copy = connect(&db.postgres.url("test", "copy")).await?;
        // A cluster whose disks were rolled back lists the old grant as current.
        let grants = json!([{"scope": "jobs/a", "epoch": 1}]);
        let reseed = format!(
            "SELECT epoch_guard.reseed('{INCARNATION}', {}, '{grants}', NULL)",
            epoch_now()
        );
        let as_on_a_logical_replica = "ALTER SEQUENCE epoch_guard.floor_epoch_bound RESTART;
        ALTER SEQUENCE epoch_guard.floor_incarnation_bound RESTART";
        for event in ["", &reseed, as_on_a_logical_replica] {
            copy.batch_execute(event).await?;
            assert_eq!(
                answer(&copy, &admit("jobs/a", 1)).await,
                BELOW_FLOOR,
                "{event}"
            );
        }
        Ok(())
    }
}
