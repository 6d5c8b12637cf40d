//! Each `tests/samples/guard-N.sql.gz` is a dump of a database whose guard a release installed, up
//! to step N. This file upgrades the dumps. `gateway/dump.rs` uses the ledger of the newest.
//!
//! In each dump, the scope `reports/note` has a protected row, a fence and an intent. From step 14
//! on it has two intents, and from step 18 on, the prefix `jobs/` has a floor.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_guard::postgres::{Schema, VERSION, install_sql};
use epoch_tests::command_line::run_offline;
use epoch_tests::eventually;
use epoch_tests::postgres::{Postgres, guard_sample};
use serde_json::json;
use tempfile::NamedTempFile;

use super::database::{Database, NO_SKEW, NOT_ADMITTED, OK, SUPERSEDED, attempt};
use super::{ROOT, bundle, claims, connect, now_s, pin, signed};

const INCARNATION: &str = "01a2f65c-aa06-72fc-b59e-57a95dd6b4ac";
const FENCES: &str =
    "SELECT string_agg(concat_ws(' ', scope, incarnation, epoch, holder, revision),
    ', ' ORDER BY scope) FROM epoch_guard.fence";

/// Returns the dump of this step, as a script for `psql`.
pub(crate) fn dump(step: i32) -> Result<String> {
    guard_sample(&step.to_string())
}

/// Restores a dump. The dump's cluster is gone, so the returned chain has the tests' keys, in the
/// dump's incarnation.
async fn restore(step: i32) -> Result<Database> {
    let postgres = Postgres::start().await?;
    postgres.sql("postgres", "CREATE DATABASE db").await?;
    postgres.sql("db", &dump(step)?).await?;
    let mut first = bundle(1, now_s(), &[(1, 1)]);
    first["incarnation"] = INCARNATION.into();
    Ok(Database {
        chain: json!({"bundles": [signed(&[ROOT], "epoch-bundle+jwt", &first)]}).to_string(),
        admin: connect(&postgres.url("test", "db")).await?,
        postgres,
    })
}

async fn upgrade(db: &Database) -> Result<()> {
    let chain = NamedTempFile::new()?;
    fs::write(&chain, &db.chain)?;
    let (url, chain, pin) = (db.postgres.url("test", "db"), chain.path().display(), pin());
    let install = format!(
        "guard install --database {url} --bundle {chain} --pin {pin} --replace-pin --set intent_age=3650d"
    );
    run_offline(install).await?.exits(0, &[])?;
    let version = db.value("SELECT max(version) FROM epoch_guard.migration");
    assert_eq!(version.await?, VERSION.to_string());
    db.postgres.sql("db", NO_SKEW).await.map(drop)
}

/// Returns a call of `admit`, with a new certificate and these further arguments.
fn admit(scope: &str, epoch: u64, arguments: &str) -> String {
    let mut claims = claims(scope, epoch);
    claims["fence"]["incarnation"] = INCARNATION.into();
    let certificate = signed(&[1], "epoch+jwt", &claims);
    format!("epoch_guard.admit('{certificate}', '{scope}'{arguments})")
}

async fn opens_whole(step: i32) -> Result<()> {
    let db = restore(step).await?;
    let fences = db.value(FENCES).await?;
    upgrade(&db).await?;
    assert_eq!(db.value(FENCES).await?, fences);
    let code = async |scope, epoch, arguments| {
        let call = admit(scope, epoch, arguments);
        attempt(&db.admin, &format!("SELECT FROM {call}")).await
    };
    // After a restore, the guard challenges the certificates of the current second.
    eventually!(code("unused", 1, "").await? == OK);

    let fence = "SELECT epoch FROM epoch_guard.fence WHERE scope = 'reports/note'";
    let fence: u64 = db.value(fence).await?.parse()?;
    assert_eq!(code("reports/note", fence - 1, "").await?, SUPERSEDED);
    let unguarded = attempt(&db.admin, "UPDATE report SET body = 'x'");
    assert_eq!(unguarded.await?, NOT_ADMITTED);
    for (intent, expected) in [
        (", intent => 'draft'", "t 1"),
        (", intent => 'sign', payload => 'B'", "t 2 signed"),
        (", intent => 'new'", "f 3"),
    ] {
        let call = admit("reports/note", fence + 1, intent);
        let answer = "concat_ws(' ', replayed, revision, convert_from(outcome, 'UTF8'))";
        let answer = db.value(&format!("SELECT {answer} FROM {call}")).await?;
        assert_eq!(answer, expected);
    }
    assert_eq!(db.value("SELECT body FROM report").await?, "final by B");

    let floor = db.value("SELECT epoch FROM epoch_guard.floor").await?;
    ensure!(floor.is_empty() == (step < 18), "the floor is {floor:?}");
    if let Ok(floor) = floor.parse::<u64>() {
        assert_eq!(code("jobs/old", floor, "").await?, SUPERSEDED);
        assert_eq!(code("jobs/old", floor + 1, "").await?, OK);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn each_dump_is_upgraded_with_its_fences_intents_and_floors() -> Result<()> {
    for step in [14, 18, 21] {
        let opened = opens_whole(step).await;
        opened.with_context(|| format!("the dump of step {step}"))?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_first_dump_is_upgraded_with_its_fence_and_intent() -> Result<()> {
    let db = restore(6).await?;
    let fences = db.value(FENCES).await?;
    ensure!(fences.starts_with("reports/note "), "{fences}");
    let script = install_sql(&Schema::default());
    db.postgres.sql("db", &script).await?;
    assert_eq!(db.value(FENCES).await?, fences);
    let outcome = "SELECT convert_from(outcome, 'UTF8') FROM epoch_guard.intent";
    assert_eq!(db.value(outcome).await?, "done");
    Ok(())
}
