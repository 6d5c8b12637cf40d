//! A program below the command gets one request to exit, because a second would abort its cleanup.

use anyhow::{Result, ensure};
use epoch_tests::binaries::{binary, installed};
use epoch_tests::command_line::Subprocess;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use rustix::process::Signal;

use super::job::{RunJob, signal_all, signal_group};

const PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/interop/flock/programs.py");

type Send = fn(&Subprocess, Signal) -> Result<()>;

/// Sends `signal` to a script that runs the counter in place of `COUNTER`, and checks that the counter
/// gets only one signal.
async fn check(job: RunJob<'_>, script: &str, send: Send, signal: Signal) -> Result<()> {
    let python = installed("python/venv/bin/python")?;
    let counter = format!("{} -S {PROGRAMS} count TERM INT USR1", python.display());
    let line = format!("echo $$ > ready; {}", script.replace("COUNTER", &counter));
    let run = job.start_as_group("--grace 10m", &line).await?;
    job.read("pid").await?;
    send(&run, signal)?;
    job.read("signals").await?;
    if script.ends_with("wait") {
        job.ends("ready").await?;
    }
    if script.contains("bystander") {
        // This process ignores INT, so only a TERM from `run` ends it.
        job.ends("bystander").await?;
    }
    // Once `run` has passed USR1 on, it has dealt with the first signal. PWR then ends the counter.
    run.signal(Signal::USR1)?;
    wait::until("USR1 has arrived", async || {
        ensure!(job.read("signals").await?.contains("USR1"));
        Ok(())
    })
    .await?;
    run.signal(Signal::POWER)?;
    run.output().await?;
    let all = job.read("signals").await?;
    ensure!(all.lines().count() == 2, "{}: {all}", job.scope);
    job.is_released().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python): run scripts/test all"]
async fn a_program_below_the_command_gets_one_signal() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let epochctl = std::path::absolute(binary("epochctl")?)?;
    let nested = |scope| format!("exec {} run {scope} -- COUNTER", epochctl.display());
    // The shell dies at once, and leaves the counter behind.
    let orphaned = "COUNTER & wait".to_owned();
    let background = "sleep 600 & echo $! > bystander; COUNTER & wait".to_owned();
    let (term, one) = (Signal::TERM, Subprocess::signal as Send);
    let cases = [
        ("run", orphaned.clone(), one, term),
        ("group", orphaned.clone(), signal_group, term),
        ("all", format!("setsid {orphaned}"), signal_all, term),
        ("ctrl-c", background, signal_group, Signal::INT),
        ("nested-run", nested("a"), one, term),
        ("nested-group", nested("b"), signal_group, term),
        ("nested-all", nested("c"), signal_all, term),
    ];
    let checks = cases.iter().map(async |(name, script, send, signal)| {
        check(RunJob::new(&shell, name)?, script, *send, *signal).await
    });
    futures::future::try_join_all(checks).await?;
    shell.cluster.unharmed()
}
