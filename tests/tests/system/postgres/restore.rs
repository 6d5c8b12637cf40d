//! A database that may have lost fences refuses until it is reseeded.

use anyhow::Result;
use epoch_core::Reason;
use epoch_tests::command_line::run;
use epoch_tests::postgres::program;
use tokio::process::Command;

use super::command_line::{grant, installed};
use super::{admit, certificate, connect, first_bundle, guarded, now_s};

#[tokio::test]
async fn an_old_dump_opens_nothing_and_after_a_reseed_only_current_grants_write() -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let app = connect(&postgres.url("app", "db")).await?;
    let (replaced, kept) = (grant(&shell, "r/1").await?, grant(&shell, "r/2").await?);
    assert_eq!(admit(&app, &replaced, "r/1").await?, None);
    assert_eq!(admit(&app, &kept, "r/2").await?, None);
    let dump = run(Command::new(program("pg_dump")).arg(postgres.url("test", "db"))).await?;
    dump.exits(0, &[])?;

    // After the dump, one scope gets a successor, and another is granted and revoked.
    let ended = grant(&shell, "r/3").await?;
    shell.json("revoke r/1").await?;
    shell.json("revoke r/3").await?;
    let successor = grant(&shell, "r/1").await?;

    let restore = format!(
        "CREATE DATABASE restored;\n\\connect restored\n{}",
        dump.stdout
    );
    postgres.sql("db", &restore).await?;
    // As if this transaction had got the id of one that was admitted before the dump.
    let same_id = "BEGIN; UPDATE epoch_guard.fence SET admitted_by = pg_current_xact_id();
        INSERT INTO report VALUES (2)";
    postgres.sql("db", same_id).await?;
    postgres
        .psql("restored", same_id)
        .await?
        .exits(3, &["ZE007"])?;

    let url = postgres.url("test", "restored");
    let app = connect(&postgres.url("app", "restored")).await?;
    assert_eq!(admit(&app, &kept, "r/2").await?, Some(Reason::NotReady));
    let status = shell.run(["guard", "status", "--database", &url]).await?;
    assert_eq!(status.code, Some(1));
    assert!(status.stdout.contains("must be reseeded"), "{status:?}");

    let reseeded = shell.json(["guard", "reseed", "--database", &url]).await?;
    assert_eq!(reseeded["current_grants"], 2);
    shell.json(["guard", "status", "--database", &url]).await?;
    let superseded = Some(Reason::EpochSuperseded);
    assert_eq!(admit(&app, &replaced, "r/1").await?, superseded);
    assert_eq!(admit(&app, &ended, "r/3").await?, superseded);
    assert_eq!(admit(&app, &successor, "r/1").await?, None);
    assert_eq!(admit(&app, &kept, "r/2").await?, None);
    assert_eq!(
        admit(&app, &grant(&shell, "r/3").await?, "r/3").await?,
        None
    );
    shell.cluster.unharmed()
}

#[tokio::test]
async fn a_promoted_standby_refuses_unless_failovers_are_trusted() -> Result<()> {
    let primary = guarded(&first_bundle(now_s())).await?;
    let app = connect(&primary.url("app", "db")).await?;
    let (old, current) = (certificate("a", 1), certificate("a", 2));
    assert_eq!(admit(&app, &current, "a").await?, None);

    let promoted = primary.promoted_copy().await?;
    let app = connect(&promoted.url("app", "db")).await?;
    assert_eq!(admit(&app, &current, "a").await?, Some(Reason::NotReady));
    let trust = "SELECT epoch_guard.configure('trust_failover', 'on')";
    promoted.sql("db", trust).await?;
    assert_eq!(admit(&app, &current, "a").await?, None);
    assert_eq!(admit(&app, &old, "a").await?, Some(Reason::EpochSuperseded));
    Ok(())
}
