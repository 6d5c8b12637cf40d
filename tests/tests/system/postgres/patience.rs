//! This file tests that a successor ends the stalled transactions of a superseded holder, and no
//! others.

use anyhow::{Result, ensure};
use epoch_tests::postgres::Postgres;
use epoch_tests::wait;
use tokio_postgres::Client;

use super::{certificate, connect, first_bundle, guarded, now_s};

const LOCK_TIMEOUT: &str = "55P03";

struct Database(Postgres);

impl Database {
    async fn new() -> Result<Self> {
        let postgres = guarded(&first_bundle(now_s())).await?;
        let setup = "SELECT epoch_guard.configure('patience', '50 ms');
            CREATE ROLE other LOGIN; CREATE ROLE member LOGIN IN ROLE app;
            SELECT epoch_guard.allow('other');
            CREATE TABLE note (body text); GRANT ALL ON note TO app";
        postgres.sql("db", setup).await?;
        Ok(Self(postgres))
    }

    /// Returns a connection whose transaction is still open after `sql`.
    async fn open(&self, user: &str, sql: &str) -> Result<Client> {
        let client = connect(&self.0.url(user, "db")).await?;
        client.batch_execute(&format!("BEGIN; {sql}")).await?;
        Ok(client)
    }

    /// Runs and commits `sql`. Returns the SQLSTATE of its error; empty without one.
    async fn commit(&self, user: &str, sql: &str) -> Result<String> {
        let client = connect(&self.0.url(user, "db")).await?;
        let error = client.batch_execute(sql).await.err();
        let code = error
            .as_ref()
            .map(|it| it.code().map_or("?", |it| it.code()));
        Ok(code.unwrap_or_default().to_owned())
    }

    async fn until_waiting(&self, event: &str) -> Result<()> {
        let sql = format!("SELECT 1 FROM pg_stat_activity WHERE state = 'active' AND {event}");
        wait::until(event, async || {
            ensure!(!self.0.sql("db", &sql).await?.is_empty());
            Ok(())
        })
        .await
    }
}

fn admit(scope: &str, epoch: u64) -> String {
    let certificate = certificate(scope, epoch);
    format!("SELECT epoch_guard.admit('{certificate}', '{scope}');")
}

async fn is_ended(stalled: &Client) -> bool {
    stalled.batch_execute("COMMIT").await.is_err()
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_successor_ends_a_stalled_holder_wherever_it_stalls() -> Result<()> {
    let db = Database::new().await?;
    // The stalled holder's fence is not committed yet.
    let stalled = db.open("app", &admit("a", 1)).await?;
    assert_eq!(db.commit("app", &admit("a", 2)).await?, "");
    assert!(is_ended(&stalled).await);

    // The stalled holder's raise of the fence is not committed yet, and the successor commits only
    // a barrier.
    let stalled = db.open("app", &admit("a", 3)).await?;
    let barrier = admit("a", 4).replace(".admit", ".advance");
    assert_eq!(db.commit("app", &barrier).await?, "");
    assert!(is_ended(&stalled).await);

    // In this case, the guard has verified the stalled holder's certificate before, the holder was
    // admitted inside a savepoint, and a second connection queues behind it.
    let known = admit("a", 5);
    assert_eq!(db.commit("app", &known).await?, "");
    let in_savepoint = format!("SAVEPOINT s; {known} RELEASE s");
    let stalled = db.open("app", &in_savepoint).await?;
    let successor = async {
        db.until_waiting("wait_event_type = 'Lock'").await?;
        db.commit("app", &admit("a", 6)).await
    };
    let (queued, successor) = tokio::join!(db.open("app", &known), successor);
    assert_eq!(successor?, "");
    assert!(is_ended(&stalled).await);
    if let Ok(queued) = queued {
        assert!(is_ended(&queued).await);
    }

    // The stalled holder's backend is active, so no idle time-out applies.
    let stalled = db.open("app", &admit("a", 7)).await?;
    let copy = stalled.copy_in::<_, &[u8]>("COPY note FROM STDIN").await?;
    db.until_waiting("wait_event = 'ClientRead'").await?;
    assert_eq!(db.commit("app", &admit("a", 8)).await?, "");
    drop(copy);
    assert!(is_ended(&stalled).await);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn no_other_transaction_is_ended() -> Result<()> {
    let db = Database::new().await?;
    let waiter = |sql: String| format!("SET lock_timeout = '400ms'; {sql}");
    assert_eq!(db.commit("app", &admit("a", 2)).await?, "");
    let bystander = db.open("app", &admit("b", 1)).await?;
    let forged = admit("a", 9).replacen("',", "A',", 1);
    for (user, open, waiting, code) in [
        // The open transaction has a higher epoch in this scope, and a lower epoch in another
        // scope.
        (
            "app",
            admit("c", 1) + &admit("a", 9),
            admit("a", 5),
            LOCK_TIMEOUT,
        ),
        (
            "app",
            admit("a", 2) + &admit("a", 9),
            admit("a", 5),
            LOCK_TIMEOUT,
        ),
        ("app", admit("a", 5), admit("a", 5), LOCK_TIMEOUT),
        ("app", admit("a", 2), admit("a", 1), LOCK_TIMEOUT),
        ("app", admit("a", 2), forged, "ZE004"),
        ("app", "SELECT 1".to_owned(), admit("d", 9), ""),
        (
            "test",
            "SELECT FROM epoch_guard.fence FOR UPDATE".to_owned(),
            admit("a", 5),
            LOCK_TIMEOUT,
        ),
    ] {
        let other = db.open(user, &open).await?;
        // The waiter is a superuser, so a lack of rights cannot be what spares the other
        // transaction.
        assert_eq!(db.commit("test", &waiter(waiting)).await?, code, "{open}");
        other.batch_execute("ROLLBACK").await?;
    }
    assert!(!is_ended(&bystander).await);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn roles_and_the_callers_time_outs_do_not_block_a_successor() -> Result<()> {
    let db = Database::new().await?;
    let as_app = |epoch| format!("SET ROLE app; {}", admit("a", epoch));
    let stalled = db.open("member", &as_app(1)).await?;
    assert_eq!(db.commit("member", &as_app(2)).await?, "");
    assert!(is_ended(&stalled).await);

    let stalled = db.open("other", &admit("a", 3)).await?;
    let successor = format!("SET lock_timeout = '1s'; {}", admit("a", 4));
    assert_eq!(db.commit("app", &successor).await?, LOCK_TIMEOUT);
    let problems = db.0.sql("db", "SELECT epoch_guard.problems()").await?;
    assert!(problems.contains("GRANT pg_signal_backend TO guard_owner"));
    // Set the guard's patience to an hour, far above the successor's `lock_timeout`. The successor
    // still ends the stalled holder's transaction, because the successor's grant (epoch 4, which
    // dates from 1970) is already older than the patience.
    let mend =
        "GRANT pg_signal_backend TO guard_owner; SELECT epoch_guard.configure('patience', '1h')";
    db.0.sql("db", mend).await?;
    assert_eq!(db.commit("app", &successor).await?, "");
    assert!(is_ended(&stalled).await);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_transaction_that_admits_a_higher_epoch_during_the_wait_is_spared() -> Result<()> {
    let db = Database::new().await?;
    let patience = "SELECT epoch_guard.configure('patience', '3s')";
    db.0.sql("db", patience).await?;
    let holder = db.open("app", &admit("a", 1)).await?;
    let waiter = format!("SET lock_timeout = '7s'; {}", admit("a", 2));
    let goes_on = async {
        // Wait half a second, by which time the waiter has checked the holder's epoch once. Only
        // then does the holder move on to a higher epoch.
        let event = "wait_event_type = 'Lock' AND now() - query_start > '0.5s'";
        db.until_waiting(event).await?;
        anyhow::Ok(holder.batch_execute(&admit("a", 3)).await?)
    };
    let (waiter, ()) = tokio::try_join!(db.commit("app", &waiter), goes_on)?;
    assert_eq!(waiter, LOCK_TIMEOUT);
    assert!(!is_ended(&holder).await);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_batch_announces_its_scopes_until_the_table_of_locks_is_half_full() -> Result<()> {
    let db = Database::new().await?;
    let batch: String = (0..70).map(|scope| admit(&scope.to_string(), 1)).collect();
    let stalled = db
        .open("app", &(admit("a", 1).repeat(200) + &batch))
        .await?;
    assert_eq!(db.commit("app", &admit("69", 2)).await?, "");
    assert!(is_ended(&stalled).await);

    // PostgreSQL's lock table holds 6,400 locks by default.
    let flood = "SELECT count(*) FILTER (WHERE epoch_guard.announce(n)) BETWEEN 3000 AND 3300
        FROM generate_series(1, 20000) n";
    assert_eq!(db.0.sql("db", flood).await?, "t\n");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn an_admission_leaves_the_lock_timeout_alone() -> Result<()> {
    let db = Database::new().await?;
    let script = format!(
        "SET lock_timeout = '1min'; BEGIN; {} SHOW lock_timeout",
        admit("a", 1)
    );
    let rows = db.0.sql("db", &script).await?;
    assert_eq!(rows.lines().last(), Some("1min"));
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn an_override_waits_for_a_holder_and_gives_way_to_it() -> Result<()> {
    let db = Database::new().await?;
    let table = "CREATE TABLE counter AS SELECT 'a' AS id, 0 AS n; GRANT ALL ON counter TO app;
        SELECT epoch_guard.protect('counter', '{id}')";
    db.0.sql("db", table).await?;
    // Admit one write first. In a guard that was never used, an override might be part of a
    // restore, so the guard would then demand a proof from writers.
    assert_eq!(db.commit("app", &admit("b", 1)).await?, "");
    // The first round is the scope's first write, so the scope has no fence that other transactions
    // could see.
    for (pause_writers, code) in [(false, "40P01"), (false, "40P01"), (true, "")] {
        let holder = db.open("app", &admit("a", 2)).await?;
        let change = format!(
            "SELECT epoch_guard.override('repair', {pause_writers}); UPDATE counter SET n = n + 100"
        );
        let write = async {
            db.until_waiting("wait_event_type = 'Lock'").await?;
            let write = holder.batch_execute("UPDATE counter SET n = n + 1; COMMIT");
            anyhow::Ok(write.await?)
        };
        assert_eq!(tokio::try_join!(db.commit("test", &change), write)?.0, code);
    }
    assert_eq!(db.0.sql("db", "SELECT n FROM counter").await?, "103\n");
    Ok(())
}
