//! These tests run the drills as an operator would. Each drill must pass.

mod check;
mod command_line;
mod lock;
mod mistakes;
mod planted;
mod resource;
mod running;

use std::collections::BTreeSet;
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

/// Builds an `epochctl drill run` command that starts its own cluster, and prints JSON. Nothing
/// listens at the command's endpoints.
fn on_own_cluster(drill: &str, out: &Path) -> Result<Command> {
    let unused = format!("127.0.0.1:{}", Ports::claim()?.client());
    let mut command = epochctl(&unused, ["drill", "run", drill, "-o", "json"])?;
    command.arg(format!("--seed={}", seed::rng(0)?.random::<u32>()));
    command.arg("--epochd").arg(binary("epochd")?);
    command.arg("--out").arg(out);
    Ok(command)
}

/// Returns `long` if `EPOCHD_LONG=1` is set, and otherwise `short`.
fn size(short: usize, long: usize) -> Result<usize> {
    let is_long = setting("EPOCHD_LONG", 0)? != 0;
    Ok(if is_long { long } else { short })
}

/// Returns the checks of the first drill in a result.
fn checks(ran: &ProcessOutput) -> Result<Vec<Value>> {
    let checks = ran.json()?["drills"][0]["checks"].as_array().cloned();
    checks.with_context(|| format!("no checks in {ran:?}"))
}

async fn passes(drill: &str) -> Result<()> {
    let mut out = tempfile::tempdir()?;
    let mut command = on_own_cluster(drill, out.path())?;
    let mut rounds = setting("EPOCH_ROUNDS", 1)?;
    if drill == "rolled-back-node" {
        // Limit the rounds. This drill's calls wait while two nodes start, and each round gives the
        // nodes more data to load. After eight rounds, debug builds take longer to start than a
        // call's deadline.
        rounds = rounds.min(4);
    }
    command.arg(format!("--rounds={rounds}"));
    let ran = run_long(&mut command).await?;
    // After a failure, keep the drill's history and the nodes' logs, which lead to the cause.
    out.disable_cleanup(ran.code != Some(0));
    ran.exits(0, &[])?;
    assert_eq!(ran.json()?["drills"][0]["history"]["nodes"], 3);
    for check in checks(&ran)? {
        // Only some drills write to a resource, or have attempts.
        let is_optional = match check["name"].as_str() {
            _ if drill == "stuck-attempt" => false,
            Some("P5 no late write") => {
                !drill.starts_with("late-writer") && drill != "root-key-replaced"
            }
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
    ($($(#[$attribute:meta])* $test:ident,)*) => {
        pub(super) const TESTED: &[&str] = &[$(stringify!($test),)*];

        $(#[tokio::test]
        $(#[$attribute])*
        async fn $test() -> Result<()> {
            passes(&stringify!($test).replace('_', "-")).await
        })*
    };
}

drills! {
    leader_kill,
    #[ignore = "too slow for core: run scripts/test all"]
    partition_minority,
    #[ignore = "too slow for core: run scripts/test all"]
    full_disk,
    #[ignore = "too slow for core: run scripts/test all"]
    wiped_disks,
    #[ignore = "too slow for core: run scripts/test all"]
    key_rotated,
    #[ignore = "too slow for core: run scripts/test all"]
    late_writer_sqlite,
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn every_drill_that_starts_a_cluster_has_a_test() {
    let drills = DRILLS
        .iter()
        .filter(|drill| drill.runs_on_own() && !drill.needs_resource());
    let names: BTreeSet<_> = drills.map(|drill| drill.name.replace('-', "_")).collect();
    let tested = [TESTED, slow::TESTED, optimised::TESTED].concat();
    assert_eq!(names, tested.into_iter().map(str::to_owned).collect());
}

mod slow {
    use super::*;

    drills! {
        #[ignore = "takes long: run scripts/test long"]
        cluster_kill,
        #[ignore = "takes long: run scripts/test long"]
        leader_pause,
        #[ignore = "takes long: run scripts/test long"]
        follower_pause,
        #[ignore = "takes long: run scripts/test long"]
        partition_one_way,
        #[ignore = "takes long: run scripts/test long"]
        partition_flapping,
        #[ignore = "takes long: run scripts/test long"]
        far_regions,
        #[ignore = "takes long: run scripts/test long"]
        slow_disk,
        #[ignore = "takes long: run scripts/test long"]
        throttled_disks,
        #[ignore = "takes long: run scripts/test long"]
        clock_jump,
        #[ignore = "takes long: run scripts/test long"]
        rolled_back_node,
        #[ignore = "takes long: run scripts/test long"]
        rolled_back_cluster,
        #[ignore = "takes long: run scripts/test long"]
        old_backup_twice,
        #[ignore = "takes long: run scripts/test long"]
        rolling_restart,
        #[ignore = "takes long: run scripts/test long"]
        member_replaced,
        #[ignore = "takes long: run scripts/test long"]
        leader_transfer,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        late_writer_postgres,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        late_writer_gateway,
        #[ignore = "needs tools (postgres): run scripts/test long"]
        root_key_replaced,
        #[ignore = "takes long: run scripts/test long"]
        queue_storm,
        #[ignore = "takes long: run scripts/test long"]
        stuck_attempt,
    }
}

mod optimised {
    use super::*;

    drills! {
        #[ignore = "needs release builds: run scripts/test long"]
        stuck_leader,
        #[ignore = "needs release builds: run scripts/test long"]
        large_session,
    }
}
