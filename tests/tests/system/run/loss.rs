//! In these tests the scope is lost while the command runs. The cases that have to wait for a TTL
//! run concurrently.

use std::process::Stdio;

use anyhow::{Result, ensure};
use epoch_tests::command_line::Subprocess;
use epoch_tests::pipe::FullPipe;
use epoch_tests::proxy::Pass;
use epoch_tests::shell::Shell;
use rustix::process::{Signal, kill_process};

use super::behind_a_proxy;
use super::job::{RunJob, UNTIL_GO, pid, signal_all, signal_group, until_state};

/// The exit code of `run` after a loss.
pub(super) const LOST: i32 = 124;

/// A script that handles TERM. Its child runs in another process session, and ignores TERM.
pub(super) const FAMILY: &str = r#"
    trap 'echo > terminated; exit 0' TERM
    setsid sh -c 'trap "" TERM; echo $$ > child; exec sleep 600' &
    until test -s child; do sleep 0.02; done
    echo $$ > ready; while :; do sleep 0.05; done"#;

/// Checks that [`FAMILY`] got TERM, and that neither of its processes is left.
pub(super) async fn family_has_ended(job: &RunJob<'_>) -> Result<()> {
    job.has_ended("ready").await?;
    job.has_ended("child").await?;
    ensure!(
        job.folder.join("terminated").exists(),
        "no TERM in {}",
        job.scope
    );
    Ok(())
}

/// Sends SIGCONT to a `run` from [`RunJob::suspended`] that has since lost its scope. Checks that
/// the command does not resume.
pub(super) async fn never_resumes(job: &RunJob<'_>, run: Subprocess, reason: &str) -> Result<()> {
    run.signal(Signal::CONT)?;
    run.output().await?.exits(LOST, &[reason])?;
    ensure!(!job.folder.join("beat").exists(), "the command has resumed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_revoke_ends_the_command_even_if_nobody_reads_the_messages() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    // After a loss the grace period is short, whatever `--grace` says.
    let job = RunJob::new(&shell, "long-grace")?;
    let run = job.start("--grace 10m", FAMILY).await?;
    shell.json("revoke long-grace").await?;
    run.output().await?.exits(LOST, &["EPOCH_SUPERSEDED"])?;
    family_has_ended(&job).await?;

    // The script's own stderr is redirected, because otherwise the shell would block on the full
    // pipe too.
    let (job, pipe) = (RunJob::new(&shell, "full-stderr")?, FullPipe::new()?);
    let mut command = job.command("", &format!("exec 2> /dev/null; {FAMILY}"))?;
    let run = Subprocess::spawn(command.stdout(Stdio::null()).stderr(pipe.end()?))?;
    job.read("ready").await?;
    shell.json("revoke full-stderr").await?;
    run.output().await?.exits(LOST, &[])?;
    family_has_ended(&job).await?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_stall_or_a_stop_loses_the_scope_but_ctrl_z_does_not() -> Result<()> {
    const TTL: &str = "--ttl 3s";
    let mut shell = Shell::with_nodes(1).await?;
    // The command reports progress for longer than the stall limit and the TTL together, and then
    // hangs.
    let stalls = RunJob::new(&shell, "stalls")?;
    let work = "for step in $(seq 100); do touch $EPOCH_PROGRESS_FILE; sleep 0.05; done";
    let flags = format!("{TTL} --stall-limit 1s");
    let stalls_run = stalls.spawn(&flags, &format!("{work}; {UNTIL_GO}"))?;

    let (kept, revoked) = (
        RunJob::new(&shell, "kept")?,
        RunJob::new(&shell, "revoked")?,
    );
    let kept_run = after_ctrl_z(&kept, TTL).await?;
    let revoked_run = after_ctrl_z(&revoked, TTL).await?;
    shell.json("revoke revoked").await?;
    revoked.ends("ready").await?;
    signal_group(&revoked_run, Signal::CONT)?;
    revoked_run.output().await?.exits(LOST, &["SUPERSEDED"])?;

    // The command is killed when its lease ends, while `run` is still stopped.
    let stopped = RunJob::new(&shell, "stopped")?;
    let stopped_run = stopped.suspended(TTL, Signal::STOP).await?;
    stopped.ends("ready").await?;
    never_resumes(&stopped, stopped_run, "SESSION_EXPIRED").await?;

    stalls_run.output().await?.exits(LOST, &["stall limit"])?;
    ensure!(
        stalls.folder.join("ready").exists(),
        "it was ended while it worked"
    );

    // This command has been suspended for longer than those whose leases have ended.
    kept.go()?;
    signal_group(&kept_run, Signal::CONT)?;
    kept_run.output().await?.exits(0, &[])?;
    shell.cluster.unharmed()
}

async fn after_ctrl_z(job: &RunJob<'_>, flags: &str) -> Result<Subprocess> {
    // A shell that is stopped in the middle of a vfork never shows state `T`, and `sleep &` forks.
    let script = "echo $$ > ready; until test -e go; do sleep 0.05 & wait; done";
    let run = job.start_as_group(flags, script).await?;
    signal_group(&run, Signal::TSTP)?;
    // On macOS, a command without a terminal has a group of its own.
    let command = job.read("ready").await?;
    kill_process(pid(&command)?, Signal::TSTP)?;
    until_state(command, 'T').await?;
    until_state(run.id()?, 'T').await?;
    Ok(run)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_command_is_killed_even_if_the_watchdog_hangs() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for line in [
        "permission token add runner --label t --out token",
        "--token-file token permission grant runner --all --verbs operate,read,acquire",
    ] {
        shell.json(line).await?;
    }
    // Opening a FIFO blocks, as reading from a dead file server does.
    let job = RunJob::new(&shell, "job")?;
    let script = format!("mkfifo fifo; mv fifo ../token; {UNTIL_GO}");
    let run = job.start("--ttl 3s --token-file ../token", &script).await?;
    let ended = job.ends("ready").await;
    signal_all(&run, Signal::KILL)?;
    ended.and_then(|()| shell.cluster.unharmed())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_command_that_is_cut_off_is_killed_before_another_holds_its_scope() -> Result<()> {
    let (mut shell, proxies) = behind_a_proxy().await?;
    let (next, endpoints) = (shell.session("next").await?, proxies.endpoints());
    let start = async |scope, grace: &str| {
        let job = RunJob::new(&shell, scope)?;
        let flags = format!("--endpoints {endpoints} --ttl 6s {grace}");
        let run = job.start(&flags, FAMILY).await?;
        anyhow::Ok((job, run))
    };
    // A grace that is longer than the lease is cut short, with a warning.
    let (default, long) = (
        start("default", "").await?,
        start("long", "--grace 10m").await?,
    );
    let client = shell.http()?;
    let succeed = async |(job, run): (RunJob<'_>, Subprocess), request_id: u64| {
        let acquire = serde_json::json!({
            "scope": job.scope, "session_id": next, "request_id": request_id, "wait": "1m",
        });
        client.post("/v1/acquire", &acquire).await?.ok()?;
        family_has_ended(&job).await.map(|()| run)
    };
    proxies.pass(Pass::Nothing);
    let (default, long) = tokio::try_join!(succeed(default, 1), succeed(long, 2))?;
    proxies.pass(Pass::All);
    for (run, is_warned) in [(default, false), (long, true)] {
        let output = run.output().await?;
        output.exits(LOST, &["SESSION_EXPIRED"])?;
        assert_eq!(output.stderr.contains("--grace"), is_warned, "{output:?}");
    }
    shell.cluster.unharmed()
}
