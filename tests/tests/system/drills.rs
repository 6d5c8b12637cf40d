//! The drills, as an operator runs them. Each passes.

mod check;
mod command_line;
mod lock;
mod planted;
mod running;

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::command_line::{ProcessOutput, epochctl, run_long};
use epoch_tests::ports::Ports;
use epoch_tests::seed;
use epoch_tests::setting::setting;
use epochctl_drill::DRILLS;
use rand::RngExt as _;
use serde_json::Value;
use tokio::process::Command;

/// `epochctl drill run` on a cluster of its own, with JSON output. Nothing listens at its endpoints.
fn on_own_cluster(drill: &str, out: &Path) -> Result<Command> {
    let unused = format!("127.0.0.1:{}", Ports::claim()?.client());
    let mut command = epochctl(&unused, ["drill", "run", drill, "-o", "json"])?;
    command.arg(format!("--seed={}", seed::rng(0)?.random::<u32>()));
    command.arg("--epochd").arg(binary("epochd")?);
    command.arg("--out").arg(out);
    Ok(command)
}

/// `long` with `EPOCHD_LONG=1`.
fn size(short: usize, long: usize) -> Result<usize> {
    let is_long = setting("EPOCHD_LONG", 0)? != 0;
    Ok(if is_long { long } else { short })
}

/// The checks of the first drill in a result.
fn checks(ran: &ProcessOutput) -> Result<Vec<Value>> {
    let checks = ran.json()?["drills"][0]["checks"].as_array().cloned();
    checks.with_context(|| format!("no checks in {ran:?}"))
}

async fn passes(drill: &str) -> Result<()> {
    let mut out = tempfile::tempdir()?;
    let mut command = on_own_cluster(drill, out.path())?;
    command.arg(format!("--rounds={}", setting("EPOCH_ROUNDS", 1)?));
    let ran = run_long(&mut command).await?;
    // The history and the nodes' logs are the way to the cause.
    out.disable_cleanup(ran.code != Some(0));
    ran.exits(0, &[])?;
    assert_eq!(ran.json()?["drills"][0]["history"]["nodes"], 3);
    for check in checks(&ran)? {
        // Only some drills write to a resource, or have attempts.
        let is_optional = match check["name"].as_str() {
            _ if drill == "stuck-attempt" => false,
            Some("P5 no late write") => !drill.starts_with("late-writer"),
            name => name == Some("P7 the newest attempt wins"),
        };
        ensure!(
            check["held"] == true && (check["checked"] != 0 || is_optional),
            "{check}"
        );
    }
    Ok(())
}

macro_rules! drills {
    ($($test:ident,)*) => {
        const TESTED: &[&str] = &[$(stringify!($test),)*];

        $(#[tokio::test]
        async fn $test() -> Result<()> {
            passes(&stringify!($test).replace('_', "-")).await
        })*
    };
}

drills! {
    leader_kill,
    cluster_kill,
    leader_pause,
    follower_pause,
    partition_minority,
    partition_one_way,
    partition_flapping,
    far_regions,
    stuck_leader,
    large_session,
    full_disk,
    slow_disk,
    throttled_disks,
    clock_jump,
    rolled_back_node,
    rolled_back_cluster,
    old_backup_twice,
    rolling_restart,
    member_replaced,
    wiped_disks,
    key_rotated,
    leader_transfer,
    late_writer_sqlite,
    late_writer_postgres,
    late_writer_gateway,
    queue_storm,
    stuck_attempt,
}

#[test]
fn every_drill_that_starts_a_cluster_has_a_test() {
    let drills = DRILLS.iter().filter(|drill| drill.runs_on_own());
    let names: Vec<_> = drills.map(|drill| drill.name.replace('-', "_")).collect();
    assert_eq!(names, TESTED);
}
