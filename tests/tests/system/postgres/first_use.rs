//! Tests of a certificate's first use. They cover the guard's functions that neither wait nor
//! refuse.

use anyhow::{Result, ensure};
use epoch_tests::wait;
use tokio_postgres::Client;

use super::{admit, certificate, claims, connect, first_bundle, guarded, now_s, signed};

/// Runs `call`, and returns its result row as text, if there is one. In `call`, `$1` is the
/// certificate.
async fn row_of(client: &Client, call: &str, certificate: &str) -> Result<Option<String>> {
    let sql = format!("SELECT answer::text FROM epoch_guard.{call} answer");
    let row = client.query_opt(&sql, &[&certificate]).await?;
    Ok(row.map(|row| row.get(0)))
}

/// Waits until the server's start is long enough ago that the guard stops challenging new
/// certificates.
async fn outlast_the_start(owner: &Client) -> Result<()> {
    let skew = "SELECT epoch_guard.configure('skew', '0')";
    owner.batch_execute(skew).await?;
    let outlasted = wait::until("the start lies behind", async || {
        let sql = "SELECT epoch_guard.challenge($1, 'a') IS NULL";
        let row = owner.query_one(sql, &[&certificate("a", 1)]).await?;
        ensure!(row.get::<_, bool>(0), "challenged");
        Ok(())
    });
    outlasted.await
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_call_at_once_is_admitted_or_leaves_transaction_and_fence_as_they_were() -> Result<()> {
    let postgres = guarded(&first_bundle(now_s())).await?;
    let owner = connect(&postgres.url("test", "db")).await?;
    let url = postgres.url("app", "db");
    let (app, other) = tokio::try_join!(connect(&url), connect(&url))?;
    let (write, barrier) = ("admit_at_once($1, 'a')", "advance_at_once($1, 'a')");
    let skew = "SELECT epoch_guard.configure('skew', '1h')";
    owner.batch_execute(skew).await?;
    // The server has just started, so the guard challenges new certificates.
    assert_eq!(row_of(&app, write, &certificate("a", 5)).await?, None);
    outlast_the_start(&owner).await?;

    let (holder, successor) = (certificate("a", 5), certificate("a", 6));
    let with_intent = "admit_at_once($1, 'a', 'i')";
    for (call, expected) in [
        (write, "(f,1,)"),
        (with_intent, "(f,2,)"),
        (with_intent, "(t,2,)"),
    ] {
        assert_eq!(
            row_of(&app, call, &holder).await?.as_deref(),
            Some(expected)
        );
    }

    app.batch_execute("BEGIN").await?;
    let (signed_part, _) = successor.rsplit_once('.').expect("a JWS");
    let (_, other_signature) = holder.rsplit_once('.').expect("a JWS");
    for token in [
        format!("{signed_part}.{other_signature}"),
        signed(&[9], "epoch+jwt", &claims("a", 6)),
        certificate("a", 4),
        certificate("b", 6),
        String::new(),
    ] {
        for call in [write, barrier] {
            assert_eq!(row_of(&app, call, &token).await?, None, "{call} {token}");
        }
    }
    let stale = "admit_at_once($1, 'a', expected_revision => 1)";
    assert_eq!(row_of(&app, stale, &successor).await?, None);
    // Another transaction can lock the fence with the old certificate. So none of the calls above
    // has kept the lock, or raised the fence.
    other.batch_execute("BEGIN").await?;
    assert_eq!(admit(&other, &holder, "a").await?, None);
    for call in [write, barrier] {
        assert_eq!(row_of(&app, call, &successor).await?, None);
    }
    other.batch_execute("COMMIT").await?;

    let raised = row_of(&app, barrier, &successor).await?;
    assert!(raised.is_some_and(|row| row.starts_with("(t,") && row.ends_with(",6)")));
    app.batch_execute("COMMIT").await?;
    let fence = "SELECT epoch, revision FROM epoch_guard.fences";
    assert_eq!(postgres.sql("db", fence).await?, "6|3\n");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_successor_ends_a_stalled_transaction_that_was_admitted_at_once() -> Result<()> {
    let postgres = guarded(&first_bundle(now_s())).await?;
    let owner = connect(&postgres.url("test", "db")).await?;
    let patience = "SELECT epoch_guard.configure('patience', '50 ms')";
    owner.batch_execute(patience).await?;
    outlast_the_start(&owner).await?;
    let stalled = connect(&postgres.url("app", "db")).await?;
    stalled.batch_execute("BEGIN").await?;
    let admitted = row_of(&stalled, "admit_at_once($1, 'a')", &certificate("a", 1)).await?;
    assert!(admitted.is_some());

    let successor = connect(&postgres.url("app", "db")).await?;
    assert_eq!(admit(&successor, &certificate("a", 2), "a").await?, None);
    assert!(stalled.batch_execute("COMMIT").await.is_err());
    Ok(())
}
