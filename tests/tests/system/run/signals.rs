//! Signals, while the scope is held.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::{self, Subprocess};
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use rustix::process::Signal;
use tokio::process::Command;

use super::job::{RunJob, UNTIL_GO, until_state};
use super::loss::never_resumes;

/// Sends signals to `run`, and checks its exit code and that it released the scope.
async fn ends(job: &RunJob<'_>, run: Subprocess, signals: &[Signal], code: i32) -> Result<()> {
    job.read("ready").await?;
    for signal in signals {
        run.signal(*signal)?;
    }
    let output = run.output().await?;
    // If one of these has ended the command, it ends `run` too.
    let dies_too = [Signal::TERM, Signal::INT, Signal::HUP].map(|it| 128 + it.as_raw());
    let is_signalled = signals.iter().any(|it| 128 + it.as_raw() == code);
    let expected = (!is_signalled || !dies_too.contains(&code)).then_some(code);
    ensure!(output.code == expected, "{}: {output:?}", job.scope);
    job.has_ended("ready").await?;
    job.is_released().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn signals_reach_the_command_and_the_scope_is_released_after_it() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (term, int, hup, quit) = (Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT);
    for (name, signal) in [("TERM", term), ("INT", int), ("HUP", hup), ("QUIT", quit)] {
        let job = RunJob::new(&shell, name)?;
        let run = job.spawn("", &format!("trap 'exit 21' {name}; {UNTIL_GO}"))?;
        ends(&job, run, &[signal], 21).await?;
    }

    let job = RunJob::new(&shell, "killed-after-the-grace")?;
    let run = job.spawn("--grace 200ms", &format!("trap '' TERM; {UNTIL_GO}"))?;
    ends(&job, run, &[term], 137).await?;

    let job = RunJob::new(&shell, "stopped")?;
    let run = job.spawn("--grace 10m", "echo $$ > ready; kill -STOP $$")?;
    until_state(job.read("ready").await?, 'T').await?;
    ends(&job, run, &[term], 143).await?;

    let job = RunJob::new(&shell, "signals-its-parent")?;
    let run = job.spawn("", "echo $$ > ready; kill -TERM $PPID; exec sleep 600")?;
    ends(&job, run, &[], 143).await?;

    // Only SIGTERM starts the grace period. To show that, these handlers take longer than it.
    let job = RunJob::new(&shell, "user-signals")?;
    let traps = r#"for name in USR1 INT HUP; do trap "sleep 0.3; echo > $name" $name; done"#;
    let run = job
        .start("--grace 100ms", &format!("{traps}; {UNTIL_GO}; exit 7"))
        .await?;
    for (signal, name) in [(Signal::USR1, "USR1"), (int, "INT"), (hup, "HUP")] {
        run.signal(signal)?;
        job.read(name).await?;
    }
    job.go()?;
    ends(&job, run, &[], 7).await?;

    // A signal that the parent of `run` ignores stays ignored, also in the command. A signal that
    // the parent blocks is unblocked.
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

    for (name, signal) in [("TSTP", Signal::TSTP), ("STOP", Signal::STOP)] {
        a_suspended_command_resumes(&RunJob::new(&shell, name)?, signal).await?;
    }
    shell.cluster.unharmed()
}

async fn a_suspended_command_resumes(job: &RunJob<'_>, signal: Signal) -> Result<()> {
    let run = job.suspended("", signal).await?;
    let certificate = job.read("certificate").await?;
    let before = fs::read_to_string(&certificate)?;
    run.signal(Signal::CONT)?;
    job.read("beat").await?;
    // On resuming, `run` asks for a fresh certificate, to confirm that it still holds the grant.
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
#[ignore = "too slow for core: run scripts/test all"]
async fn no_signal_to_run_leaves_the_command_running() -> Result<()> {
    use Signal as S;
    let mut shell = Shell::with_nodes(1).await?;
    let harmless = [S::CHILD, S::CONT, S::URG, S::WINCH, S::PIPE, S::VTALARM];
    let stopping = [S::STOP, S::TSTP, S::TTIN, S::TTOU];
    // Rust's handler for stack overflows swallows the first SEGV or BUS.
    let crashing = [S::KILL, S::ILL, S::TRAP, S::FPE, S::SYS, S::SEGV, S::BUS];
    let check = async |number: i32| {
        let is_in = |signals: &[Signal]| signals.iter().any(|it| it.as_raw() == number);
        let name = format!("signal-{number}");
        let job = RunJob::new(&shell, &name)?;
        if let Some(signal) = stopping.into_iter().find(|it| it.as_raw() == number) {
            let run = job.suspended("", signal).await?;
            shell.json(["revoke", &name]).await?;
            return never_resumes(&job, run, "EPOCH_SUPERSEDED").await;
        }
        let script = "setsid sleep 600 & echo $! > daemon; echo $$ > ready; exec sleep 600";
        let run = job.start("--grace 200ms", script).await?;
        let id = run.id()?;
        let send = async || {
            let kill = format!("kill -{number} {id}");
            command_line::run(Command::new("sh").args(["-c", &kill])).await
        };
        // Real-time signals are not passed on.
        if is_in(&harmless) || number > 31 {
            send().await?.exits(0, &[])?;
            ends(&job, run, &[S::INT], 128 + S::INT.as_raw()).await?;
        } else if is_in(&crashing) {
            wait::until("run has died", async || {
                send().await?;
                job.has_ended("ready").await
            })
            .await?;
            assert_eq!(run.output().await?.code, None);
        } else {
            let signal = S::from_named_raw(number).context("no name")?;
            ends(&job, run, &[signal], 128 + number).await?;
        }
        job.has_ended("daemon").await
    };
    // The C library reserves the signals 32 and 33. The other real-time signals are all alike.
    let numbers: Vec<_> = (1..=31).chain([34, 64]).collect();
    for numbers in numbers.chunks(8) {
        let checks = numbers.iter().map(async |&number| {
            let checked = Box::pin(check(number)).await;
            checked.with_context(|| format!("signal {number}"))
        });
        futures::future::try_join_all(checks).await?;
    }
    shell.cluster.unharmed()
}
