//! A pipeline's first step dies, or meets another pipeline's file.

use anyhow::{Result, ensure};
use epoch_tests::proxy::Pass;
use epoch_tests::shell::Shell;
use rustix::process::{Signal, kill_process};

use super::behind_a_proxy;
use super::job::{RunJob, UNTIL_GO, pid, signal_all, signal_group, until_state, watchdog_of};
use super::loss::LOST;

const DETACH: &str = "--detach grant";

/// Runs the pipeline's clean-up, and returns whether that has released the scope.
async fn clean_up(shell: &Shell, job: &RunJob<'_>) -> Result<bool> {
    let line = format!("release --handle job-{}/grant", job.scope);
    let released = shell.json(line).await?["released"] == true;
    job.is_released().await.map(|()| released)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_scope_of_a_killed_first_step_is_free_or_clean_up_releases_it() -> Result<()> {
    let (mut shell, proxies) = behind_a_proxy().await?;
    // A command that answers TERM with exit code 0 has not succeeded if `run` is dead.
    let script = format!("trap 'exit 0' TERM; {UNTIL_GO}");
    let job = RunJob::new(&shell, "run")?;
    let run = job.start(DETACH, &script).await?;
    run.signal(Signal::KILL)?;
    run.output().await?;
    ensure!(!clean_up(&shell, &job).await?, "it was not free");

    let job = RunJob::new(&shell, "group")?;
    let run = job.start_as_group(DETACH, &script).await?;
    signal_group(&run, Signal::KILL)?;
    run.output().await?;
    ensure!(!clean_up(&shell, &job).await?, "it was not free");

    let job = RunJob::new(&shell, "all")?;
    let run = job.start(DETACH, &script).await?;
    run.signal(Signal::STOP)?;
    until_state(run.id()?, 'T').await?;
    kill_process(pid(watchdog_of(&run)?)?, Signal::KILL)?;
    kill_process(pid(job.read("ready").await?)?, Signal::KILL)?;
    signal_all(&run, Signal::KILL)?;
    run.output().await?;
    let later = job.resume("--step 1", "echo ran")?.output().await?;
    later.exits(2, &["has not succeeded"])?;
    ensure!(clean_up(&shell, &job).await?);

    // The cluster has granted the scope, and `run` dies before it learns that.
    let job = RunJob::new(&shell, "unanswered")?;
    proxies.hold_responses_after("the-metadata");
    let through = proxies.endpoints();
    let flags = format!("{DETACH} --metadata the-metadata --endpoints {through}");
    let run = job.spawn(&flags, "true")?;
    shell.until("unanswered", "held", true).await?;
    kill_process(pid(watchdog_of(&run)?)?, Signal::KILL)?;
    run.output().await?;
    proxies.pass(Pass::All);
    ensure!(clean_up(&shell, &job).await?);

    // The runner has killed only its own shell.
    let job = RunJob::new(&shell, "survivor")?;
    let run = job.start(DETACH, &script).await?;
    ensure!(clean_up(&shell, &job).await?);
    run.output().await?.exits(LOST, &[])?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn only_a_retry_takes_the_file_of_a_pipeline_that_is_under_way() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (job, other) = (RunJob::new(&shell, "job")?, RunJob::new(&shell, "other")?);
    let other_step = async |flags: &str| {
        let flags = format!("--detach ../job-job/grant {flags}");
        other.spawn(&flags, "true")?.output().await
    };
    let attempt = |number| format!("{DETACH} --task plan --attempt {number}");
    let first = job.start(&attempt(1), UNTIL_GO).await?;
    other_step("").await?.exits(125, &["another pipeline"])?;
    job.go()?;
    first.output().await?.exits(0, &[])?;
    for flags in ["", "--task other --attempt 2", "--task plan --attempt 1"] {
        other_step(flags).await?.exits(125, &["another pipeline"])?;
    }

    let retry = job.spawn(&attempt(2), "true")?;
    retry.output().await?.exits(0, &[])?;
    let later = job.resume("--step 1", "true")?;
    later.output().await?.exits(0, &[])?;
    ensure!(clean_up(&shell, &job).await?);
    other_step("").await?.exits(0, &["an earlier run"])?;
    shell.cluster.unharmed()
}
