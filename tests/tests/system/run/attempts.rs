//! This file tests `run --task --attempt`, and the commands that show attempts.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::text;
use epoch_tests::command_line::run_offline;
use epoch_tests::proxy::Pass;
use epoch_tests::shell::Shell;
use epoch_tests::wait;

use super::behind_a_proxy;
use super::job::{RunJob, UNTIL_GO};
use super::loss::{FAMILY, LOST, family_has_ended};

const REPLACED: [&str; 2] = ["replaced by attempt 3", "ATTEMPT_REPLACED"];
const OPEN: &str = "session open --holder h --ttl 10m --task abc --attempt";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_retry_replaces_a_running_and_a_waiting_attempt_and_bars_a_late_one() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    let stuck = job.start("--task abc --attempt 1", FAMILY).await?;
    let waiting = job.spawn("--task abc --attempt 1 --wait 10m", "echo ran")?;
    shell.until("job", "waiting", 1).await?;
    let before = shell.json("list").await?;

    let script = "echo $EPOCH_TASK $EPOCH_ATTEMPT $EPOCH_TASK_INTENT";
    let retry = job
        .spawn("--task abc --attempt 3", script)?
        .output()
        .await?;
    retry.exits(0, &[])?;
    assert_eq!(
        retry.stdout,
        "abc 3 task:ba7816bf8f01cfea414140de5dae2223\n"
    );
    stuck.output().await?.exits(LOST, &REPLACED)?;
    family_has_ended(&job).await?;
    for refused in [waiting, job.spawn("--task abc --attempt 2", "echo ran")?] {
        let output = refused.output().await?;
        output.exits(125, &REPLACED)?;
        assert_eq!(output.stdout, "");
    }
    let failing = job.spawn("--task abc --attempt 4", "exit 7")?;
    failing.output().await?.exits(7, &[])?;

    let history = shell.table("history job").await?;
    ensure!(history.contains(REPLACED[0]), "{history}");
    let cursor = text(&before, "cursor")?;
    for (format, shown) in [("table", REPLACED[0]), ("json", r#""replaced_by":3"#)] {
        let mut watch = shell.spawn(format!("watch job -o {format} --after {cursor}"))?;
        let line = wait::bounded("an event", watch.lines()?.next_line()).await??;
        let line = line.context("the watch has ended")?;
        ensure!(line.contains(shown), "{line}");
    }
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_command_that_does_not_notice_its_replacement_is_no_success() -> Result<()> {
    let (mut shell, proxies) = behind_a_proxy().await?;
    let job = RunJob::new(&shell, "job")?;
    let flags = format!(
        "--task abc --attempt 1 --deadline 3s --endpoints {}",
        proxies.endpoints()
    );
    let cut_off = job.start(&flags, UNTIL_GO).await?;
    proxies.pass(Pass::Nothing);
    shell.json(format!("{OPEN} 3")).await?;
    job.go()?;
    cut_off
        .output()
        .await?
        .exits(125, &["may have been replaced"])?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_task_is_shown_and_can_be_cleared_once_it_has_no_session() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let opened = shell.json(format!("{OPEN} 3")).await?;
    let id = text(&opened, "session_id")?;
    for (command, shown) in [
        ("session list".to_owned(), "3 abc"),
        (format!("session get {id}"), "task abc attempt 3"),
        ("task get abc".to_owned(), "attempt 3 sessions 1"),
    ] {
        let table = shell.table(command).await?;
        ensure!(
            table
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
                .contains(shown),
            "{table}"
        );
    }
    shell.run("task clear abc").await?.exits(1, &["session"])?;
    shell.json(format!("session close {id}")).await?;
    shell.run(format!("{OPEN} 1")).await?.exits(4, &REPLACED)?;
    ensure!(shell.json("task get abc").await?["kept_until_ms"].is_u64());

    assert_eq!(shell.json("task clear abc").await?["cleared"], true);
    shell
        .run("task clear abc")
        .await?
        .exits(0, &["--principal"])?;
    shell.json(format!("{OPEN} 1")).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn half_an_attempt_or_a_bad_one_is_refused_without_a_node() -> Result<()> {
    for (flags, named) in [
        ("--task t", "--attempt"),
        ("--attempt 1", "--task"),
        ("--task= --attempt 1", "empty"),
        ("--task t --attempt 0", "from 1"),
        ("--task t --attempt -1", "from 1"),
    ] {
        let output = run_offline(format!("run job --holder h --ttl 10s {flags} -- true")).await?;
        output.exits(2, &[named])?;
    }
    Ok(())
}
