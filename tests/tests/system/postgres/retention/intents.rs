//! This file tests that an intent is replayed for exactly its lifetime.

use anyhow::Result;

use super::{DONE, Database, LEVELS, admit_once, answer, begin_call, certificate, finish_call};

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_write_and_a_call_are_replayed_until_their_lifetime_ends() -> Result<()> {
    let db = Database::new().await?;
    for revision in ["1", "2", "3"] {
        // Use one transaction, so that no sweep comes before either lookup.
        db.app.batch_execute("BEGIN").await?;
        assert_eq!(db.write(&admit_once("mail", 1)).await, revision);
        assert_eq!(db.write(&begin_call("call", 1)).await, "t");
        assert_eq!(db.write(&finish_call("call", DONE)).await, revision);
        db.app.batch_execute("COMMIT").await?;
        db.pass_and_sweep("6 days 23:50").await?;
        assert_eq!(db.write(&admit_once("mail", 1)).await, revision);
        assert_eq!(db.write(&begin_call("call", 1)).await, "f");
        db.pass("10 min").await?;
    }

    // If a call ends late, its intent's lifetime counts from that end. During that time it is
    // replayed, also to a successor.
    assert_eq!(db.write(&begin_call("slow", 1)).await, "t");
    db.pass_and_sweep("8d").await?;
    assert_eq!(db.write(&finish_call("slow", DONE)).await, "1");
    db.pass_and_sweep("6d").await?;
    assert_eq!(db.write(&begin_call("slow", 2)).await, "f");
    db.pass_and_sweep("7d").await?;
    assert_eq!(db.scopes_in("intent").await, "");

    // An intent is replayed however many intents come after it.
    assert_eq!(db.write(&admit_once("busy", 1)).await, "1");
    let more = format!(
        "UPDATE fence SET intents = 1e9 WHERE scope = 'busy';
        SELECT admit('{}', 'busy', n::text) FROM generate_series(1, 64) n",
        certificate("busy", 1)
    );
    db.run(&more).await?;
    assert_eq!(db.write(&admit_once("busy", 1)).await, "1");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_failure_lasts_as_long_as_an_intent() -> Result<()> {
    let db = Database::new().await?;
    let named = begin_call("named", 1);
    let fail = "SELECT revision FROM epoch_guard.fail_call(md5('named')::uuid, 'error');";
    for _lifetime in 0..2 {
        assert_eq!(db.write(&named).await, "t");
        assert_eq!(db.write(fail).await, "0");
        db.pass_and_sweep("6 days 23:50").await?;
        assert_eq!(db.write(&named).await, "f");
        db.pass("10 min").await?;
    }
    db.pass_and_sweep("7d").await?;
    assert_eq!(db.scopes_in("failure").await, "");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn an_older_gateway_can_neither_guess_nor_erase_an_intent() -> Result<()> {
    let db = Database::new().await?;
    let named = begin_call("call", 1);
    let guessed = named.replace("'replays_failures', true", "'stem', 'stem'");
    let refusal = guessed.replace("->> 'begun' = 'in_flight'", "#>> '{refused,message}'");
    let message = db.write(&refusal).await;
    assert!(message.contains("Remove {digest} from routes"), "{message}");

    assert_eq!(db.write(&named).await, "t");
    db.run(&finish_call("call", DONE)).await?;
    db.app
        .batch_execute("SELECT epoch_guard.fail_intent('call', 'call', 'outcome', false)")
        .await?;
    assert_eq!(db.write(&named).await, "f");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn an_id_is_used_again_while_a_sweep_deletes_it() -> Result<()> {
    let db = Database::new().await?;
    for level in LEVELS {
        let write = admit_once(level, 1);
        db.run(&write).await?;
        db.pass("8d").await?;
        let sweeper = db.open("test", LEVELS[0]).await?;
        sweeper
            .batch_execute("SELECT FROM epoch_guard.intent FOR UPDATE")
            .await?;
        let writer = db.open("app", level).await?;
        let (written, swept) = tokio::join!(answer(&writer, &write), async {
            db.until_blocked().await?;
            anyhow::Ok(
                sweeper
                    .batch_execute("SELECT epoch_guard.sweep(); COMMIT")
                    .await?,
            )
        });
        swept?;
        assert_eq!(written, "2", "{level}");
        assert_eq!(answer(&writer, &(write + "COMMIT")).await, "2", "{level}");
    }
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn a_lookup_reads_no_other_intent_of_a_busy_scope_among_one_time_scopes() -> Result<()> {
        let db = Database::new().await?;
        let fill = "ALTER TABLE intent SET (autovacuum_enabled = off);
        INSERT INTO intent SELECT n, md5(n::text), -n, 1, '1', now(), '' FROM generate_series(1, 3000) n;
        ANALYZE intent;
        INSERT INTO intent SELECT 'busy', intent, number, 1, '1', now(), '' FROM intent";
        db.run(fill).await?;
        let write = admit_once("busy", 1);
        let lookups = format!(
            "BEGIN; {write} SELECT epoch_guard.finish('busy', 'once', 'outcome'); {write} {}
        SELECT sum(pg_stat_get_xact_tuples_returned(indexrelid)) FROM pg_index
        WHERE indrelid = 'epoch_guard.intent'::regclass",
            begin_call("busy", 1)
        );
        let read: u64 = db.write(&lookups).await.parse()?;
        assert!((1..100).contains(&read), "{read}");
        Ok(())
    }
}
