//! This file tests that if either `run` or its watchdog is killed, the surviving process ends the
//! command.

use anyhow::{Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::shell::Shell;
use rustix::process::{Signal, kill_process};

use super::job::{RunJob, pid, signal_group};
use super::loss::{FAMILY, family_has_ended};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn run_and_its_watchdog_each_end_the_command_if_the_other_is_killed() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    // A descendant that checks its lease during the grace period learns of the loss.
    let job = RunJob::new(&shell, "run")?;
    let epochctl = std::path::absolute(binary("epochctl")?)?;
    let script = format!(
        r#"check() {{ answer=$('{}' held); code=$?; echo "$code $answer" > $1; return $code; }}
        (trap 'while check second; do :; done; exit' TERM
            check first; while :; do sleep 0.05; done) & {FAMILY}"#,
        epochctl.display()
    );
    let run = job.start("", &script).await?;
    assert_eq!(job.read("first").await?, "0 held");
    run.signal(Signal::KILL)?;
    run.output().await?;
    family_has_ended(&job).await?;
    assert_eq!(job.read("second").await?, "4 lost");
    // The scope is left to expire, so that its lock delay applies.
    ensure!(job.is_released().await.is_err());

    // Kill `run` as `kill -9 %1` does, with and without a descendant that survives it.
    for (name, script) in [
        ("group", FAMILY),
        (
            "whole-group",
            "echo $$ > child; echo $$ > ready; exec sleep 600",
        ),
    ] {
        let job = RunJob::new(&shell, name)?;
        let run = job.start_as_group("", script).await?;
        signal_group(&run, Signal::KILL)?;
        run.output().await?;
        job.has_ended("child").await?;
        ensure!(job.is_released().await.is_err());
    }

    let job = RunJob::new(&shell, "watchdog")?;
    let script = format!("echo $PPID > watchdog; {FAMILY}");
    let run = job.start("", &script).await?;
    kill_process(pid(job.read("watchdog").await?)?, Signal::KILL)?;
    run.output()
        .await?
        .exits(125, &["epoch-watchdog has died"])?;
    job.has_ended("ready").await?;
    job.has_ended("child").await?;

    let job = RunJob::new(&shell, "stopped-watchdog")?;
    let run = job.spawn("", "kill -STOP $PPID; exit 7")?;
    run.output().await?.exits(7, &[])?;
    shell.cluster.unharmed()
}
