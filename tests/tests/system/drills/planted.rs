//! Each planted bug fails its drill, at the check that the assurance page names. These tests need
//! the binaries of the test build.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use epoch_lab::planted::{Bug, VARIABLE};
use epoch_tests::cluster::{array, text};
use epoch_tests::command_line::{run_long, run_offline};
use serde_json::json;

use super::{checks, on_own_cluster};

const PAGE: &str = include_str!("../../../../crates/epochd/docs/internals/assurance.md");

fn row(bug: &str) -> Result<&'static str> {
    let row = PAGE
        .lines()
        .find(|line| line.starts_with(&format!("| `{bug}` |")));
    row.with_context(|| format!("{bug} is not on the page"))
}

/// The drill and the check in the bug's row of the page's table.
fn documented(bug: &str) -> Result<(&'static str, &'static str)> {
    let cells: Vec<_> = row(bug)?.split('|').collect();
    Ok((cells[3].trim_matches([' ', '`']), cells[4].trim()))
}

async fn is_caught(bug: &str, (drill, name): (&str, &str)) -> Result<()> {
    let out = tempfile::tempdir()?;
    let ran = run_long(on_own_cluster(drill, out.path())?.env(VARIABLE, bug)).await?;
    ran.exits(1, &["FAILED"])?;
    let found = checks(&ran)?;
    let check = found
        .iter()
        .find(|check| check["name"] == name && check["held"] == false);
    let evidence = array(
        check.with_context(|| format!("{name} held: {ran:?}"))?,
        "evidence",
    )?;
    ensure!((2..=10).contains(&evidence.len()), "{evidence:?}");
    println!("{bug} in {drill}: {:#}", json!(evidence));

    // Checking the history's file on its own gives the same verdict as the drill did. The nodes'
    // logs are beside that file.
    let history = out.path().join(drill).with_extension("jsonl");
    let checked = run_offline(["drill", "check", "-o", "json", &history.to_string_lossy()]).await?;
    checked.exits(1, &[])?;
    assert_eq!(checks(&checked)?, found);
    let report = std::fs::read_to_string(text(&ran.json()?, "report")?)?;
    ensure!(report.contains(&format!("Broken: {name}")));
    ensure!(std::fs::read_to_string(history.with_extension("node1.log"))?.contains("PLANTED"));
    Ok(())
}

macro_rules! bugs {
    ($($(#[$attribute:meta])* $test:ident,)*) => {
        pub(super) const TESTED: &[&str] = &[$(stringify!($test),)*];

        $(#[tokio::test]
        $(#[$attribute])*
        async fn $test() -> Result<()> {
            let bug = stringify!($test).replace('_', "-");
            is_caught(&bug, documented(&bug)?).await
        })*
    };
}

bugs! {
    #[ignore = "needs tools (postgres): run scripts/test all"]
    fence_outside_transaction,
}

/// These bugs show only when a gateway is killed. The tests in `gateway` kill one, but no drill
/// does.
const TESTED_WITH_THE_GATEWAY: &[&str] = &["forward_before_begin", "doubt_forgotten"];
/// The conformance tests cover these bugs, because no drill writes to git or to an object store.
const TESTED_FOR_CONFORMANCE: &[&str] =
    &["fence_forced", "hook_without_atomic", "pointer_overwritten"];

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn every_bug_has_a_test_and_a_row_on_the_page() -> Result<()> {
    let names: BTreeSet<_> = Bug::NAMED
        .iter()
        .map(|(_, name)| name.replace('-', "_"))
        .collect();
    let tested = [
        TESTED,
        slow::TESTED,
        TESTED_WITH_THE_GATEWAY,
        TESTED_FOR_CONFORMANCE,
    ]
    .concat();
    assert_eq!(names, tested.into_iter().map(str::to_owned).collect());
    Bug::NAMED
        .iter()
        .try_for_each(|(_, name)| row(name).map(drop))
}

mod slow {
    use super::*;

    bugs! {
        #[ignore = "needs tools (postgres): run scripts/test long"]
        epoch_without_clock,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        unknown_as_granted,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        retry_reissues,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        wrong_position,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        fence_not_raised,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        keepalive_ignored,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        late_attempt_accepted,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        stuck_attempt_stays,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        leader_without_election,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        grant_before_apply,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        woken_leader_expires,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        snapshot_without_queue,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        history_not_flushed,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        expiry_as_stall,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        old_root_kept,
    }

    #[tokio::test]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn fence_not_raised_in_a_gateway() -> Result<()> {
        is_caught(
            "fence-not-raised",
            ("late-writer-gateway", "P5 no late write"),
        )
        .await
    }
}
