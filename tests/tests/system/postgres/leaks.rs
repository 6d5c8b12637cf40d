//! This file tests `epochctl guard` after the root key has leaked. The thief restores a rival cluster
//! with that key, which gives the rival a higher incarnation.

use std::fs;

use anyhow::{Result, ensure};
use epoch_core::Reason;
use epoch_tests::cluster::text;
use epoch_tests::shell::Shell;

use super::command_line::{grant, installed};
use super::{admit, connect};

/// Replaces the cluster's root key, and returns the new pin.
async fn replace_root_key(shell: &Shell) -> Result<String> {
    let (folder, old) = (shell.cluster.path(), shell.cluster.pin()?);
    fs::write(folder.join("chain.json"), shell.table("key bundle").await?)?;
    let make = format!("key new-root chain.json --pin {old} --out new.json");
    shell.table(make).await?;
    let sign = format!("key sign chain.json --root new.json --replaces {old}");
    fs::write(folder.join("next.jwt"), shell.table(sign).await?)?;
    shell.table("key submit @next.jwt").await?;
    let pin = shell.table("key pin --root new.json").await?;
    Ok(pin.trim().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_status_fails_until_the_old_pin_and_the_forged_fence_are_gone() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let guard = async |database: &str, line: &str, code, parts: &[&str]| {
        let line = format!("guard {line} --database {}", postgres.url("test", database));
        let output = shell.run(line).await?;
        let is_said = |part: &&str| output.stdout.contains(part) || output.stderr.contains(part);
        ensure!(
            output.code == Some(code) && parts.iter().all(is_said),
            "{output:?}"
        );
        Ok(())
    };
    let backups = "CREATE DATABASE restored TEMPLATE db; CREATE DATABASE prepared TEMPLATE db";
    postgres.sql("postgres", backups).await?;
    let app = connect(&postgres.url("app", "db")).await?;
    let (late, bystander) = (grant(&shell, "r/1").await?, grant(&shell, "r/2").await?);
    assert_eq!(admit(&app, &bystander, "r/2").await?, None);

    shell.json("backup save last.backup").await?;
    let backup = shell.cluster.path().join("last.backup");
    let mut rival = Shell::start(shell.cluster.restored(&backup, 0)?).await?;
    let database = format!("--database {}", postgres.url("test", "db"));
    // So far the rival is only a trial restore, which a repair must not make the guard trust.
    for flags in ["", "--yes"] {
        let refused = rival
            .run(format!("guard repair {database} {flags}"))
            .await?;
        refused.exits(1, &["trial restore"])?;
    }
    assert_eq!(admit(&app, &bystander, "r/2").await?, None);
    rival.json(format!("guard install {database}")).await?;
    guard("db", "status", 1, &["trusts a later incarnation"]).await?;
    let revoked = rival.json("revoke --free r/1").await?;
    let forged = text(&revoked, "certificate")?;
    let barrier = format!("guard advance {database} --scope r/1 {forged}");
    rival.json(barrier).await?;
    guard("db", "status", 1, &["fence r/1", "someone else"]).await?;
    guard("db", "repair --yes", 1, &["older than the trusted one"]).await?;

    let pin = replace_root_key(&shell).await?;
    let repin = format!("install --pin {pin} --replace-pin");
    guard("db", &repin, 0, &["fence r/1", "guard repair"]).await?;
    guard("db", "repair", 1, &["r/1", "--yes"]).await?;
    guard("db", "repair --scope r/2 --yes", 0, &[]).await?;
    let as_writer = format!(
        "guard repair --yes --database {}",
        postgres.url("app", "db")
    );
    shell.run(as_writer).await?.exits(1, &["owner"])?;
    guard("db", "status", 1, &["fence r/1"]).await?;
    assert_eq!(shell.json("get r/1").await?["held"], true);

    guard("db", "repair --yes", 0, &["r/1"]).await?;
    guard("db", "status", 0, &[]).await?;
    let superseded = Some(Reason::EpochSuperseded);
    assert_eq!(admit(&app, &late, "r/1").await?, superseded);
    assert_eq!(
        admit(&app, &grant(&shell, "r/1").await?, "r/1").await?,
        None
    );
    assert_eq!(admit(&app, &bystander, "r/2").await?, None);

    // A backup from before the replacement has the old pin, alone or beside the new one.
    let both = format!("SELECT epoch_guard.pin('{},{pin}')", shell.cluster.pin()?);
    postgres.sql("prepared", &both).await?;
    guard("restored", "install", 1, &["another root key"]).await?;
    // A repair that finds nothing imports no bundle.
    guard("prepared", "repair --yes", 0, &[]).await?;
    for database in ["restored", "prepared"] {
        guard(database, "status", 1, &["the old key can still write"]).await?;
        guard(database, &repin, 0, &[]).await?;
        guard(database, "status", 0, &[]).await?;
        let import = format!(
            "guard install --database {}",
            postgres.url("test", database)
        );
        rival.run(import).await?.exits(1, &["another root key"])?;
    }
    shell.cluster.unharmed().and(rival.cluster.unharmed())
}
