//! This file tests that each wait of the guard ends: with its turn, the caller's time-out, or a
//! deadlock error.

use std::cell::Cell;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::wait;

use super::database::{Database, OK, REPORT, admission, attempt, run};

const DEADLOCK: &str = "40P01";
const LOCK_TIMEOUT: &str = "55P03";
const STATEMENT_TIMEOUT: &str = "57014";

const PAUSE: &str = "SELECT epoch_guard.override('migration', pause_writers => true);";
const ALTER: &str = "ALTER TABLE report ADD n int;";
const WRITE: &str = "INSERT INTO report VALUES (1); COMMIT";
const SHORT_PATIENCE: &str = "SELECT epoch_guard.configure('patience', '50 ms');";
/// Whether an override has begun. It may wait for a lock, or sleep between two tries.
const OVERRIDE_WAITS: &str = "EXISTS (SELECT FROM pg_stat_activity
    WHERE query ~ 'pause_writers' AND wait_event_type IN ('Lock', 'Timeout'))";

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_pause_gives_way_to_a_writer_that_waits_for_the_altered_table() -> Result<()> {
    let db = Database::new(REPORT).await?;
    for writer_waits_first in [true, false] {
        let writer = db.open("app", &admission("r/1", 1)).await?;
        let migration = db.open("test", ALTER).await?;
        let write = async {
            if !writer_waits_first {
                db.until(OVERRIDE_WAITS).await?;
            }
            run(&writer, WRITE).await
        };
        let pause = async {
            if writer_waits_first {
                db.until_blocked(1).await?;
            }
            wait::bounded("the pause ends", migration.batch_execute(PAUSE)).await
        };
        let (paused, ()) = tokio::try_join!(pause, write)?;
        let error = paused.err().context("the pause has passed a writer")?;
        let error = error.as_db_error().context("the connection is lost")?;
        assert_eq!(error.code().code(), DEADLOCK, "{error}");
        let hint = error.hint().unwrap_or_default();
        ensure!(hint.contains("override"), "{error}");
    }
    assert_eq!(db.value("SELECT count(*) FROM report").await?, "2");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_migration_that_pauses_first_runs_between_two_writes() -> Result<()> {
    let db = Database::new(REPORT).await?;
    let holder = admission("r/1", 1);
    let writer = db.open("app", &holder).await?;
    let migrate = format!("{PAUSE} {ALTER}");
    let write = async {
        db.until(OVERRIDE_WAITS).await?;
        run(&writer, WRITE).await
    };
    let (migration, ()) = tokio::try_join!(db.open("test", &migrate), write)?;

    let next_write = format!("{holder} INSERT INTO report (id, n) VALUES (1, 7)");
    let commit = async {
        db.until_blocked(1).await?;
        run(&migration, "UPDATE report SET n = 1; COMMIT").await
    };
    tokio::try_join!(run(&writer, &next_write), commit)?;
    assert_eq!(db.value("SELECT sum(n) FROM report").await?, "8");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_override_that_waits_for_a_holder_honours_the_callers_time_outs() -> Result<()> {
    let holder = admission("r/1", 1);
    let db = Database::new(&format!("{REPORT} BEGIN; {holder} {WRITE}")).await?;
    let holder = db.open("app", &holder).await?;
    let repair = "SELECT epoch_guard.override('repair'); UPDATE report SET body = 'x'";
    for statements in [PAUSE, repair] {
        for (setting, expected) in [
            ("lock_timeout = '50ms'", LOCK_TIMEOUT),
            // This time-out is longer than one try of the guard.
            ("lock_timeout = '700ms'", LOCK_TIMEOUT),
            ("statement_timeout = '700ms'", STATEMENT_TIMEOUT),
        ] {
            let maintainer = db.open("test", &format!("SET LOCAL {setting}")).await?;
            let code = attempt(&maintainer, statements).await?;
            assert_eq!(code, expected, "{setting}: {statements}");
        }
    }
    run(&holder, WRITE).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_pause_gets_its_turn_among_long_transactions_that_overlap() -> Result<()> {
    let db = Database::new(REPORT).await?;
    let mut current = db.open("app", &admission("r/0", 1)).await?;
    let has_paused = Cell::new(false);
    // Each transaction works for 0.8 s after the next one has asked for its admission. So unless
    // the pause keeps the next one out for that long, some transaction is always admitted.
    let relay = async {
        let mut id = 0;
        while !has_paused.get() {
            id += 1;
            let next = admission(&format!("r/{id}"), 1);
            let work = run(&current, "SELECT pg_sleep(0.8); COMMIT");
            current = tokio::try_join!(db.open("app", &next), work)?.0;
        }
        run(&current, "COMMIT").await
    };
    let pause = async {
        run(&db.admin, PAUSE).await?;
        has_paused.set(true);
        Ok(())
    };
    tokio::try_join!(relay, pause).map(drop)
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_successor_ends_a_stalled_holder_for_which_a_pause_waits() -> Result<()> {
    let db = Database::new(SHORT_PATIENCE).await?;
    let stalled = db.open("app", &admission("a", 1)).await?;
    let (maintainer, successor) = tokio::try_join!(db.connect("test"), db.connect("app"))?;
    let take_over = async {
        db.until(OVERRIDE_WAITS).await?;
        run(&successor, &admission("a", 2)).await
    };
    tokio::try_join!(run(&maintainer, PAUSE), take_over)?;
    assert!(stalled.batch_execute("COMMIT").await.is_err());
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn admissions_in_opposite_order_get_a_deadlock_error_despite_a_short_patience() -> Result<()>
{
    let db = Database::new(SHORT_PATIENCE).await?;
    // The first round waits for the inserts of two fences, and the second for their row locks. All
    // certificates are new and have the same epoch, so neither transaction may end the other.
    for round in ["new fences", "existing fences"] {
        let one = db.open("app", &admission("a", 1)).await?;
        let other = db.open("app", &admission("b", 1)).await?;
        let [a, b] = ["a", "b"].map(|scope| admission(scope, 1) + "COMMIT");
        let codes = tokio::try_join!(attempt(&one, &b), attempt(&other, &a))?;
        let mut codes = <[String; 2]>::from(codes);
        codes.sort();
        assert_eq!(codes, [OK, DEADLOCK], "{round}");
    }
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn a_pause_without_a_time_out_gives_up_on_a_stalled_holder() -> Result<()> {
        let db = Database::new(REPORT).await?;
        let stalled = db.open("app", &admission("r/1", 1)).await?;
        // The pause gives up after a minute.
        let pause = tokio::time::timeout(3 * wait::BOUND, db.admin.batch_execute(PAUSE));
        let paused = pause.await.context("the pause still waits")?;
        let error = paused.err().context("the pause has passed a writer")?;
        let code = error.code().map(|code| code.code());
        assert_eq!(code, Some(LOCK_TIMEOUT), "{error:?}");
        run(&stalled, WRITE).await
    }
}
