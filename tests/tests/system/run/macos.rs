//! This file tests the code that `run` uses on macOS, where `run` cannot be a subreaper.
//! `scripts/test long-oldest` also runs the other tests of `run` with that code.

use anyhow::{Result, ensure};
use epoch_tests::command_line::Subprocess;
use epoch_tests::shell::Shell;
use rustix::process::{Signal, kill_process};

use super::job::{RunJob, UNTIL_GO, pid};
use super::loss::LOST;

/// A script that starts three processes that ignore TERM. Each of them can be found in only one
/// way.
const HIDERS: &str = r#"
    exec > /dev/null 2>&1; echo $PPID > watchdog
    hide='trap "" TERM; echo $$ > $0; while test -e $0; do sleep 1; done'
    (setsid sh -c "$hide" by-variable &)
    (env -i sh -c "$hide" by-group &)
    (env -i setsid sh -c "$hide" by-parent & wait) &"#;
const NAMES: [&str; 3] = ["by-variable", "by-group", "by-parent"];

/// Starts [`HIDERS`] under a `run` that ignores SIGHUP, as under `nohup`.
async fn start(job: &RunJob<'_>) -> Result<Subprocess> {
    let script = format!("{HIDERS} kill -HUP $$; {UNTIL_GO}; exit 3");
    let mut command = job.command_under(Some("--ignore-signal=HUP"), "--grace 200ms", &script)?;
    let run = Subprocess::spawn(command.env("EPOCHD_IMITATE_MACOS", "true"))?;
    job.read("ready").await?;
    let adopted = format!("PPid:\t{}\n", job.read("watchdog").await?);
    for name in NAMES {
        let status = std::fs::read_to_string(format!("/proc/{}/status", job.read(name).await?))?;
        ensure!(!status.contains(&adopted), "the watchdog is a subreaper");
    }
    Ok(run)
}

async fn none_is_left(job: &RunJob<'_>) -> Result<()> {
    for name in NAMES {
        job.has_ended(name).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn without_a_subreaper_orphans_end_with_their_own_command() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let neighbour = RunJob::new(&shell, "exits")?;
    let neighbours_run = start(&neighbour).await?;

    let job = RunJob::new(&shell, "revoked")?;
    let run = start(&job).await?;
    shell.json("revoke revoked").await?;
    run.output().await?.exits(LOST, &["EPOCH_SUPERSEDED"])?;
    none_is_left(&job).await?;

    let job = RunJob::new(&shell, "killed")?;
    let run = start(&job).await?;
    run.signal(Signal::KILL)?;
    job.ends("watchdog").await?;
    none_is_left(&job).await?;

    let job = RunJob::new(&shell, "unwatched")?;
    let run = start(&job).await?;
    kill_process(pid(job.read("watchdog").await?)?, Signal::KILL)?;
    run.output().await?.exits(125, &["has died"])?;
    none_is_left(&job).await?;

    for name in NAMES {
        ensure!(neighbour.has_ended(name).await.is_err(), "{name} has ended");
    }
    neighbour.go()?;
    neighbours_run.output().await?.exits(3, &["left behind"])?;
    none_is_left(&neighbour).await?;
    neighbour.is_released().await?;
    shell.cluster.unharmed()
}
