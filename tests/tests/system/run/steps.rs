//! This file tests a grant that spans steps: `run --detach`, `run --resume` and `release --handle`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use epoch_tests::binaries::binary;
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
#[ignore = "too slow for core: run scripts/test all"]
async fn steps_beside_each_other_share_one_epoch_however_they_end_until_it_is_released()
-> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    let epoch = first_step(&job, "").await?;
    let file = fs::metadata(job.folder.join("grant"))?;
    assert_eq!(file.permissions().mode() & 0o777, 0o600);

    let old = job.resume("--task apply --attempt 1", "echo ran")?;
    let output = old.output().await?;
    output.exits(2, &["Number the steps of a run"])?;

    let beside = job.resume("--step 1", UNTIL_GO)?;
    job.read("ready").await?;
    let shared = shell.json("get job").await?["epoch"].clone();
    ensure!(shared.as_u64() > Some(epoch));
    let failing = job.resume(
        "--step 2 --beside-from 1",
        "echo $EPOCH_SCOPE $EPOCH; exit 7",
    )?;
    let output = failing.output().await?;
    output.exits(7, &[])?;
    assert_eq!(output.stdout, format!("job {shared}\n"));
    let cancelled = job.resume(
        "--step 3 --beside-from 1",
        "echo $$ > second; exec sleep 600",
    )?;
    job.read("second").await?;
    cancelled.signal(Signal::TERM)?;
    assert_eq!(cancelled.output().await?.code, None);
    assert_eq!(shell.json("get job").await?["epoch"], shared);

    assert_eq!(shell.json(RELEASE).await?["released"], true);
    beside.output().await?.exits(LOST, &[])?;
    job.is_released().await?;
    let sessions = shell.json("session list").await?;
    ensure!(sessions["sessions"][0].is_null(), "{sessions}");
    is_refused(&job, "--step 4", "is lost").await?;
    shell.run(RELEASE).await?.exits(4, &[NOTHING_RELEASED])?;

    // A revoked grant's session is still open, so closing that would look like a release.
    first_step(&job, "").await?;
    shell.json("revoke job").await?;
    is_refused(&job, "--step 4", "is lost").await?;
    assert_eq!(shell.json(RELEASE).await?["released"], false);
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_first_step_that_leaves_no_handle_does_not_keep_the_scope() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    let no_ttl = shell.run("run job --detach grant -- echo ran").await?;
    let no_folder = job.spawn("--detach missing/grant", "echo ran")?;
    for (output, named) in [(no_ttl, "--ttl"), (no_folder.output().await?, "missing")] {
        output.exits(2, &[named])?;
        assert_eq!(output.stdout, "");
    }
    for (script, code) in [("exit 7", 7), ("rm grant; mkdir grant", 125)] {
        let first = job.spawn(DETACH, script)?;
        first.output().await?.exits(code, &[])?;
        job.is_released().await?;
        let later = job.resume("--step 1", "true")?;
        later.output().await?.exits(2, &[])?;
        if code == 7 {
            let output = shell.run(RELEASE).await?;
            output.exits(0, &[])?;
            ensure!(output.stdout.starts_with("nothing released"), "{output:?}");
        }
    }
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_retry_or_a_later_step_stops_a_stuck_attempt_and_a_step_beside_it_follows() -> Result<()>
{
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    first_step(&job, "--task plan --attempt 1").await?;
    let until_new = r#"old=$(cat "$EPOCH_CERT_FILE"); echo $EPOCH_RUN_ID > beside
        while [ "$(cat "$EPOCH_CERT_FILE")" = "$old" ]; do sleep 0.05; done"#;
    let stuck = job.resume("--step 1 --attempt 1", UNTIL_GO)?;
    job.read("ready").await?;
    let beside = job.resume("--step 2 --beside-from 1", until_new)?;
    let run_id = job.read("beside").await?;

    let script = "echo $EPOCH_TASK $EPOCH_STEP $EPOCH_ATTEMPT";
    let retry = job.resume("--step 1 --attempt 3", script)?.output().await?;
    retry.exits(0, &[])?;
    assert_eq!(retry.stdout, format!("{}/1 1 3\n", run_id.trim()));
    stuck.output().await?.exits(LOST, &["ATTEMPT_REPLACED"])?;
    beside.output().await?.exits(0, &[])?;
    is_refused(&job, "--step 1 --attempt 2", "ATTEMPT_REPLACED").await?;

    let stuck = job.resume("--step 3", "echo $$ > third; exec sleep 600")?;
    job.read("third").await?;
    let later = job.resume("--step 4 --holder reviewer", "true")?;
    later.output().await?.exits(0, &[])?;
    stuck.output().await?.exits(LOST, &["ATTEMPT_REPLACED"])?;
    is_refused(&job, "--step 3", "a later step").await?;
    assert_eq!(shell.json("get job").await?["holder"], "reviewer");
    let sessions = shell.json("session list").await?;
    ensure!(sessions["sessions"][1].is_null(), "{sessions}");
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_guard_refuses_a_stuck_attempt_once_a_later_step_has_written() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    first_step(&job, "").await?;
    let (epochctl, pin) = (binary("epochctl")?, shell.cluster.pin()?);
    let object = format!("EPOCH_PIN={pin} {} object", epochctl.display());
    let put = |text| format!("echo {text} | {object} put file://$PWD/store note -");
    let stuck = "mkdir store; cp $EPOCH_CERT_FILE stuck".to_owned();
    for (step, script) in [(1, stuck), (1, put("draft")), (2, put("final"))] {
        let ran = job.resume(&format!("--step {step}"), &script)?;
        ran.output().await?.exits(0, &[])?;
    }
    // The stuck attempt's write arrives during the third step.
    let late = format!("(EPOCH_CERT_FILE=stuck; {})", put("draft"));
    let script = format!("{late}; {object} get file://$PWD/store note");
    let output = job.resume("--step 3", &script)?;
    let output = output.output().await?;
    output.exits(0, &["EPOCH_SUPERSEDED"])?;
    assert_eq!(output.stdout, "final\n");
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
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

    is_refused(&job, "--step 4", "UNAUTHENTICATED").await?;
    is_refused(&job, "--token-file ../ops --step 1", "another principal").await?;
    shell.fails(RELEASE, 1, "UNAUTHENTICATED").await?;
    let other = shell.run(format!("--token-file ops {RELEASE}")).await?;
    other.exits(4, &[NOTHING_RELEASED])?;
    let state = shell.json("--token-file ops get job").await?;
    assert_eq!(state["epoch"], epoch);

    let own = job.resume("--token-file ../runner --step 1", "true")?;
    own.output().await?.exits(0, &[])?;
    let released = shell.json(format!("--token-file runner {RELEASE}")).await?;
    assert_eq!(released["released"], true);
    shell.cluster.unharmed()
}
