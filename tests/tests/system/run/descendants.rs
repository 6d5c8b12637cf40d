//! This file tests that when the command ends, the processes that it has started end too, however
//! they try to escape.

use std::fs::File;

use anyhow::{Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::command_line::Subprocess;
use epoch_tests::shell::Shell;
use rustix::process::Signal;
use tokio::process::Command;

use super::job::{RunJob, UNTIL_GO};
use super::loss::LOST;

/// Every process of this script inherits a lock on the file `alive`. The two processes that keep
/// forking stop by themselves once the test's folder is gone. The script `hop` keeps restarting
/// itself. If `hop` also leaves the process group, only a subreaper can catch it.
const RUNAWAYS: &str = r#"
    exec 9> alive 2> /dev/null; flock 9
    timeout 1h sh -c 'trap "echo > terminated; exit" TERM; echo > group; sleep 600 & wait' &
    (setsid sh -c 'trap "" TERM; echo > daemon; exec sleep 600' &)
    setsid sh -c 'trap "echo > woken; exit" TERM; echo $$ > stopped; kill -STOP $$' &
    setsid sh -c 'trap "" TERM; echo > forks
        while test -e alive; do setsid sleep 60 & sleep 0.01; done' &
    test -n "$EPOCHD_IMITATE_MACOS" || export escape=setsid
    echo 'trap "" TERM; test -e alive && $escape sh hop &' > hop; sh hop
    until test -s group -a -s daemon -a -s forks && grep -qs ') T ' /proc/$(cat stopped)/stat
    do sleep 0.02; done"#;

fn none_is_left(job: &RunJob<'_>) -> Result<()> {
    let is_free = File::open(job.folder.join("alive"))?.try_lock().is_ok();
    ensure!(is_free, "a process of {} is left", job.scope);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn no_descendant_outlives_a_revoke_the_command_or_run() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let script = format!("{RUNAWAYS}; {UNTIL_GO}; exit 3");

    let job = RunJob::new(&shell, "revoked")?;
    let run = job.start("", &script).await?;
    shell.json("revoke revoked").await?;
    run.output().await?.exits(LOST, &["EPOCH_SUPERSEDED"])?;
    none_is_left(&job)?;
    // SIGTERM came before SIGKILL, even for a process in another group and for a stopped process.
    job.read("terminated").await?;
    job.read("woken").await?;

    let job = RunJob::new(&shell, "exits")?;
    let first = job.start("--grace 200ms", &script).await?;
    let next = job.spawn("--wait 10m", "flock --nonblock alive true")?;
    shell.until("exits", "waiting", 1).await?;
    job.go()?;
    first.output().await?.exits(3, &["left behind"])?;
    next.output().await?.exits(0, &[])?;

    let job = RunJob::new(&shell, "killed")?;
    let run = job.start("--grace 200ms", &script).await?;
    run.signal(Signal::KILL)?;
    run.output().await?;
    none_is_left(&job)?;

    a_child_from_before_run_is_left_alone(&shell).await?;
    shell.cluster.unharmed()
}

async fn a_child_from_before_run_is_left_alone(shell: &Shell) -> Result<()> {
    let job = RunJob::new(shell, "exec")?;
    let script = r#"(until test -e go -o ! -e sidecar; do sleep 0.05; done; echo > survived) &
        exec "$0" run exec --holder h --ttl 10m -- sh -c 'sleep 600 &'"#;
    File::create(job.folder.join("sidecar"))?;
    let mut entrypoint = Command::new("sh");
    entrypoint
        .args(["-c", script])
        .arg(std::path::absolute(binary("epochctl")?)?)
        .env("EPOCHCTL_ENDPOINTS", shell.cluster.endpoints())
        .current_dir(&job.folder);
    let output = Subprocess::spawn(&mut entrypoint)?.output().await?;
    output.exits(0, &[])?;
    job.go()?;
    job.read("survived").await.map(drop)
}
