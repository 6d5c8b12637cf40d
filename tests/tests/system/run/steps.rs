//! This file tests a grant that spans steps: `run --detach`, `run --resume` and `release --handle`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use epoch_tests::shell::Shell;
use rustix::process::Signal;

use super::job::{RunJob, UNTIL_GO};
use super::loss::LOST;

const DETACH: &str = "--detach grant";
const RELEASE: &str = "release --handle job-job/grant";
const NOTHING_RELEASED: &str = "nothing was released";

/// Runs a first step that succeeds, and returns its epoch.
async fn first_step(job: &RunJob<'_>, flags: &str) -> Result<u64> {
    let first = job.spawn(&format!("{DETACH} {flags}"), "echo $EPOCH")?;
    let output = first.output().await?;
    output.exits(0, &[])?;
    Ok(output.stdout.trim().parse()?)
}

/// Checks that a later step is refused with this message, and does not start its command.
async fn is_refused(job: &RunJob<'_>, flags: &str, message: &str) -> Result<()> {
    let output = job.resume(flags, "echo ran")?.output().await?;
    output.exits(125, &[message])?;
    ensure!(output.stdout.is_empty(), "{output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test system"]
async fn steps_share_one_grant_however_they_end_until_it_is_released() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    let epoch = first_step(&job, "").await?;
    let file = fs::metadata(job.folder.join("grant"))?;
    assert_eq!(file.permissions().mode() & 0o777, 0o600);

    let beside = job.resume("", UNTIL_GO)?;
    job.read("ready").await?;
    let failing = job.resume("", "echo $EPOCH_SCOPE $EPOCH; exit 7")?;
    let output = failing.output().await?;
    output.exits(7, &[])?;
    assert_eq!(output.stdout, format!("job {epoch}\n"));
    let cancelled = job.resume("", "echo $$ > second; exec sleep 600")?;
    job.read("second").await?;
    cancelled.signal(Signal::TERM)?;
    cancelled.output().await?.exits(143, &[])?;
    assert_eq!(shell.json("get job").await?["epoch"], epoch);

    assert_eq!(shell.json(RELEASE).await?["released"], true);
    beside.output().await?.exits(LOST, &[])?;
    job.is_released().await?;
    let sessions = shell.json("session list").await?;
    ensure!(sessions["sessions"][0].is_null(), "{sessions}");
    is_refused(&job, "", "is lost").await?;
    shell.run(RELEASE).await?.exits(4, &[NOTHING_RELEASED])?;

    // A revoked grant's session is still open, so closing that would look like a release.
    first_step(&job, "").await?;
    shell.json("revoke job").await?;
    is_refused(&job, "", "is lost").await?;
    assert_eq!(shell.json(RELEASE).await?["released"], false);
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test system"]
async fn a_first_step_that_leaves_no_handle_does_not_keep_the_scope() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    let no_ttl = shell.run("run job --detach grant -- echo ran").await?;
    let no_folder = job.spawn("--detach missing/grant", "echo ran")?;
    for (output, named) in [(no_ttl, "--ttl"), (no_folder.output().await?, "missing")] {
        output.exits(2, &[named])?;
        assert_eq!(output.stdout, "");
    }
    for (script, code) in [("exit 7", 7), ("mkdir grant", 125)] {
        job.spawn(DETACH, script)?
            .output()
            .await?
            .exits(code, &[])?;
        ensure!(!job.folder.join("grant").is_file());
        job.is_released().await?;
    }
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test system"]
async fn a_retry_of_a_step_stops_its_stuck_attempt_and_keeps_the_grant() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    let epoch = first_step(&job, "--task plan --attempt 1").await?;
    let script = "echo $EPOCH $EPOCH_TASK $EPOCH_ATTEMPT";
    let without_task = job.resume("", script)?.output().await?;
    assert_eq!(without_task.stdout, format!("{epoch}\n"));

    let stuck = job.resume("--task apply --attempt 1", UNTIL_GO)?;
    job.read("ready").await?;
    let retry = job.resume("--task apply --attempt 3", script)?;
    let output = retry.output().await?;
    output.exits(0, &[])?;
    assert_eq!(output.stdout, format!("{epoch} apply 3\n"));
    stuck.output().await?.exits(LOST, &["ATTEMPT_REPLACED"])?;
    is_refused(&job, "--task apply --attempt 2", "ATTEMPT_REPLACED").await?;
    is_refused(&job, "--task plan --attempt 2", "--task of its own").await?;

    assert_eq!(shell.json("get job").await?["epoch"], epoch);
    let sessions = shell.json("session list").await?;
    assert_eq!(sessions["sessions"][0]["task"], "plan");
    ensure!(sessions["sessions"][1].is_null(), "{sessions}");
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test system"]
async fn with_permissions_a_handle_works_only_with_its_principals_credential() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    for line in [
        "permission token add ops --label t --out ops",
        "--token-file ops permission grant ops --all --verbs operate,read,acquire",
        "--token-file ops permission token add runner --label t --out runner",
        "--token-file ops permission grant runner --all --verbs acquire",
    ] {
        shell.json(line).await?;
    }
    let epoch = first_step(&job, "--token-file ../runner").await?;

    is_refused(&job, "", "UNAUTHENTICATED").await?;
    is_refused(&job, "--token-file ../ops", "another principal").await?;
    shell.fails(RELEASE, 1, "UNAUTHENTICATED").await?;
    let other = shell.run(format!("--token-file ops {RELEASE}")).await?;
    other.exits(4, &[NOTHING_RELEASED])?;
    let state = shell.json("--token-file ops get job").await?;
    assert_eq!(state["epoch"], epoch);

    let own = job.resume("--token-file ../runner --task apply --attempt 1", "true")?;
    own.output().await?.exits(0, &[])?;
    let released = shell.json(format!("--token-file runner {RELEASE}")).await?;
    assert_eq!(released["released"], true);
    shell.cluster.unharmed()
}
