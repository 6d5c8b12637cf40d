//! Signals and child processes, while the scope is held.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::Subprocess;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use rustix::process::Signal;

use super::job::{RunJob, UNTIL_GO, until_state};

/// Sends signals to `run`, and checks its exit code and that it released the scope.
async fn ends(job: &RunJob<'_>, run: Subprocess, signals: &[Signal], code: i32) -> Result<()> {
    job.read("ready").await?;
    for signal in signals {
        run.signal(*signal)?;
    }
    let checked = run.output().await?.exits(code, &[]);
    checked.context(job.scope.to_owned())?;
    job.has_ended("ready").await?;
    job.is_released().await
}

#[tokio::test(flavor = "multi_thread")]
async fn signals_reach_the_command_and_the_scope_is_released_after_it() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (term, int, hup, quit) = (Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT);
    for (name, signal) in [("TERM", term), ("INT", int), ("HUP", hup), ("QUIT", quit)] {
        let job = RunJob::new(&shell, name)?;
        let run = job.spawn("", &format!("trap 'exit 21' {name}; {UNTIL_GO}"))?;
        ends(&job, run, &[signal], 21).await?;
    }

    let job = RunJob::new(&shell, "killed-after-the-grace")?;
    let run = job.spawn("--grace 200ms", &format!("trap '' INT; {UNTIL_GO}"))?;
    ends(&job, run, &[int], 137).await?;

    let job = RunJob::new(&shell, "stopped")?;
    let run = job.spawn("--grace 10m", "echo $$ > ready; kill -STOP $$")?;
    until_state(job.read("ready").await?, 'T').await?;
    ends(&job, run, &[term], 143).await?;

    // User signals start no grace: their handlers take longer than it.
    let job = RunJob::new(&shell, "user-signals")?;
    let traps = r#"for name in USR1 USR2; do trap "sleep 0.3; echo > $name" $name; done"#;
    let run = job
        .start("--grace 100ms", &format!("{traps}; {UNTIL_GO}"))
        .await?;
    for (signal, name) in [(Signal::USR1, "USR1"), (Signal::USR2, "USR2")] {
        run.signal(signal)?;
        job.read(name).await?;
    }
    ends(&job, run, &[term], 143).await?;

    // What the parent of `run` ignores stays ignored, also in the command. What it blocks is unblocked.
    let survives = format!("kill -HUP $$; kill -INT $$; {UNTIL_GO}");
    for (name, env, script, signals, code) in [
        (
            "ignored",
            "--ignore-signal=HUP,INT",
            &*survives,
            &[hup, int, term][..],
            143,
        ),
        (
            "blocked-term",
            "--block-signal=TERM",
            UNTIL_GO,
            &[term],
            143,
        ),
        (
            "blocked-chld",
            "--block-signal=CHLD",
            "echo $$ > ready; exit 7",
            &[],
            7,
        ),
    ] {
        let job = RunJob::new(&shell, name)?;
        let run = Subprocess::spawn(&mut job.command_under(Some(env), "", script)?)?;
        ends(&job, run, signals, code).await?;
    }

    a_suspended_command_resumes(&RunJob::new(&shell, "suspended")?).await?;
    shell.cluster.unharmed()
}

async fn a_suspended_command_resumes(job: &RunJob<'_>) -> Result<()> {
    let run = job.suspended("").await?;
    let certificate = job.read("certificate").await?;
    let before = fs::read_to_string(&certificate)?;
    run.signal(Signal::CONT)?;
    job.read("beat").await?;
    // `run` has confirmed the grant by asking for a fresh certificate.
    wait::until("the command has the fresh certificate", async || {
        let now = fs::read_to_string(&certificate)?;
        ensure!(!now.is_empty() && now != before, "it has the old one");
        Ok(())
    })
    .await?;
    job.go()?;
    ends(job, run, &[], 7).await
}

#[tokio::test(flavor = "multi_thread")]
async fn children_that_outlive_the_command_end_before_the_scope_is_released() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    // One that ends on TERM, one that ignores it, and one whose parent has ended.
    let children = r#"
        sleep 600 & echo $! > plain
        sh -c 'trap "" TERM; echo $$ > stubborn; exec sleep 600' &
        (sleep 600 & echo $! > orphan)"#;
    let first = job
        .start("--grace 200ms", &format!("{children}; {UNTIL_GO}; exit 3"))
        .await?;
    job.read("stubborn").await?;
    // A child that init has not reaped yet has ended too.
    let none_is_left = "for pid in $(cat plain stubborn orphan); do
        ! grep -qs '^State:.[^ZX]' /proc/$pid/status || exit 9; done";
    let next = job.spawn("--wait 10m", none_is_left)?;
    shell.until("job", "waiting", 1).await?;
    job.go()?;
    first.output().await?.exits(3, &[])?;
    next.output().await?.exits(0, &[])?;
    shell.cluster.unharmed()
}
