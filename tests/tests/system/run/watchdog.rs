//! This file tests that if either `run` or its watchdog is killed, the surviving process ends the
//! command.

use anyhow::{Context as _, Result};
use epoch_tests::binaries::binary;
use epoch_tests::command_line::Subprocess;
use epoch_tests::shell::Shell;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::job::RunJob;
use super::loss::{FAMILY, family_has_ended};

pub(super) fn pid(id: impl ToString) -> Result<Pid> {
    Pid::from_raw(id.to_string().parse()?).context("process id 0")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn run_and_its_watchdog_each_end_the_command_if_the_other_is_killed() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    // Kill `run` as `kill -9 %1` does. A descendant that checks its lease during the grace period
    // learns of the loss.
    let job = RunJob::new(&shell, "run")?;
    let epochctl = std::path::absolute(binary("epochctl")?)?;
    let script = format!(
        r#"check() {{ answer=$('{}' held); echo "$? $answer" > $1; }}
        (trap 'check second; exit' TERM; check first; while :; do sleep 0.05; done) & {FAMILY}"#,
        epochctl.display()
    );
    let run = Subprocess::spawn(job.command("", &script)?.process_group(0))?;
    job.read("ready").await?;
    assert_eq!(job.read("first").await?, "0 held");
    kill_process_group(pid(run.id()?)?, Signal::KILL)?;
    run.output().await?;
    family_has_ended(&job).await?;
    assert_eq!(job.read("second").await?, "4 lost");

    let job = RunJob::new(&shell, "watchdog")?;
    let script = format!("echo $PPID > watchdog; {FAMILY}");
    let run = job.start("", &script).await?;
    kill_process(pid(job.read("watchdog").await?)?, Signal::KILL)?;
    run.output()
        .await?
        .exits(125, &["epoch-watchdog has died"])?;
    job.has_ended("ready").await?;
    job.has_ended("child").await?;
    job.is_released().await?;

    let job = RunJob::new(&shell, "stopped-watchdog")?;
    let run = job.spawn("", "kill -STOP $PPID; exit 7")?;
    run.output().await?.exits(7, &[])?;
    shell.cluster.unharmed()
}
