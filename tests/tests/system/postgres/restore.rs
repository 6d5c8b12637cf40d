//! This file tests databases that may have lost fences. Such a database accepts only grants that
//! are known to be current. `test_unattended.py` in the Python package has real workers, and every
//! kind of copy.

use anyhow::{Context as _, Result};
use epoch_core::Reason;
use epoch_guard::postgres::{GuardError, PostgresGuard, Write, WriteError};
use epoch_tests::command_line::run;
use epoch_tests::postgres::program;
use serde_json::json;
use tokio::process::Command;
use tokio_postgres::Client;

use super::command_line::{grant, installed};
use super::{
    INCARNATION, admit, certificate, claims, connect, first_bundle, guarded, now_s, signed,
};

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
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
    // Simulate a collision of transaction ids: mark the fences as admitted by the id that the next
    // transaction will get, as a dump from another server might.
    let same_id = "UPDATE epoch_guard.fence SET admitted_by = (pg_current_xact_id()::text::int + 1)::text::xid8;
        INSERT INTO report VALUES (2)";
    let opened = postgres.psql("restored", same_id).await?;
    opened.exits(3, &["ZE007"])?;

    let url = postgres.url("test", "restored");
    let app = connect(&postgres.url("app", "restored")).await?;
    assert_eq!(admit(&app, &kept, "r/2").await?, Some(Reason::NotReady));
    let status = shell.run(["guard", "status", "--database", &url]).await?;
    assert!(status.stdout.contains("may lack fences"), "{status:?}");

    let reseeded = shell.json(["guard", "reseed", "--database", &url]).await?;
    assert_eq!(reseeded["current_grants"], 2);
    let status = shell.json(["guard", "status", "--database", &url]).await?;
    assert_eq!(status["problems"], json!([]));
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

/// Returns a certificate of the grant that answers the challenge.
pub(super) fn answer(scope: &str, epoch: u64, challenge: &str) -> String {
    let mut claims = claims(scope, epoch);
    claims["aud"] = json!([challenge]);
    signed(&[1], "epoch+jwt", &claims)
}

pub(super) async fn challenge(
    client: &Client,
    certificate: &str,
    scope: &str,
) -> Result<Option<String>> {
    let sql = "SELECT epoch_guard.challenge($1, $2)";
    Ok(client.query_one(sql, &[&certificate, &scope]).await?.get(0))
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_promoted_standby_takes_only_an_answer_to_its_own_challenge() -> Result<()> {
    let primary = guarded(&first_bundle(now_s())).await?;
    let app = connect(&primary.url("app", "db")).await?;
    let (old, current) = (certificate("a", 1), certificate("a", 2));
    let earlier = challenge(&app, &old, "a").await?.context("a new server")?;
    let earlier = answer("a", 1, &earlier);
    assert_eq!(admit(&app, &earlier, "a").await?, None);

    let standby = primary.standby().await?;
    let mut app = connect(&standby.url("app", "db")).await?;
    assert_eq!(challenge(&app, &old, "a").await?, None);
    standby.sql("db", "SELECT pg_promote()").await?;
    let not_ready = Some(Reason::NotReady);
    for certificate in [
        &old,
        &earlier,
        &current,
        &answer("a", 1, "epochd-challenge:"),
    ] {
        assert_eq!(admit(&app, certificate, "a").await?, not_ready);
    }

    let (guard, scope) = (PostgresGuard::default(), "a".parse()?);
    let write = Write {
        scope: &scope,
        certificate: Some(&current),
        intent: None,
        expected_revision: None,
    };
    let mut write = async |is_held: bool| {
        let answer = async |it: &str| is_held.then(|| answer("a", 2, it)).ok_or("lost");
        let written =
            guard.write_answering(&mut app, &write, answer, async |_| Ok::<_, !>(Vec::new()));
        written.await
    };
    let lost = write(false).await;
    assert!(matches!(
        lost,
        Err(WriteError::Guard(GuardError::Unanswered { .. }))
    ));
    assert_eq!(write(true).await?.revision, 2);
    // The proof applies to the grant, whichever of its certificates is presented.
    assert_eq!(write(false).await?.revision, 3);
    assert_eq!(admit(&app, &old, "a").await?, Some(Reason::EpochSuperseded));

    let other = certificate("b", 1);
    assert_eq!(admit(&app, &other, "b").await?, not_ready);
    let trust = "SELECT epoch_guard.configure('trust_failover', 'on')";
    standby.sql("db", trust).await?;
    assert_eq!(admit(&app, &other, "b").await?, None);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_reseed_tells_old_grants_from_new_ones_while_the_clusters_time_is_ahead() -> Result<()> {
    let postgres = guarded(&first_bundle(now_s())).await?;
    let app = connect(&postgres.url("app", "db")).await?;
    // While the cluster's time is ahead of the real time, the cluster does not advance it. So every
    // scope's epochs begin at the same number.
    let first = ((now_s() + 1_800) * 1_000) << 10;
    let reseed = format!("SELECT epoch_guard.reseed('{INCARNATION}', {first} + 1, '[]'");
    let without_index = postgres.psql("db", &format!("{reseed}, NULL)")).await?;
    without_index.exits(3, &["time is ahead"])?;
    postgres.sql("db", &format!("{reseed}, 500)")).await?;

    let ended = Some(Reason::EpochSuperseded);
    for (scope, epoch, index, expected) in [
        ("ended", first + 1, 499, ended),
        ("ended after many handovers", first + 5_000, 500, ended),
        ("new", first + 1, 501, None),
        ("ended before a rollback", first - 1_024, 900, ended),
        ("new after a rollback", first + (3_600_000 << 10), 400, None),
    ] {
        let mut claims = claims(scope, epoch);
        claims["fence"]["index"] = json!(index);
        let certificate = signed(&[1], "epoch+jwt", &claims);
        assert_eq!(admit(&app, &certificate, scope).await?, expected, "{scope}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn an_answer_needs_the_same_audience_as_any_certificate() -> Result<()> {
    let postgres = guarded(&first_bundle(now_s())).await?;
    let app = connect(&postgres.url("app", "db")).await?;
    let asked = challenge(&app, &certificate("a", 1), "a").await?;
    let asked = asked.context("a new server")?;
    let invalid = Some(Reason::CertificateInvalid);
    for (demanded, audiences, expected) in [
        ("", json!(["staging", asked]), invalid),
        ("prod", json!([asked]), invalid),
        ("prod", json!(["staging", asked]), invalid),
        ("prod", json!(["prod", asked]), None),
    ] {
        let demand = format!("SELECT epoch_guard.configure('audience', '{demanded}')");
        postgres.sql("db", &demand).await?;
        let mut claims = claims("a", 1);
        claims["aud"] = audiences;
        let answer = signed(&[1], "epoch+jwt", &claims);
        assert_eq!(admit(&app, &answer, "a").await?, expected, "{claims}");
    }
    Ok(())
}
