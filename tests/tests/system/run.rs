//! `epochctl run`: a command that holds a scope.

mod attempts;
mod bundles;
mod descendants;
mod flock;
mod job;
mod leftovers;
mod loss;
mod macos;
mod pipelines;
mod signals;
mod steps;
mod watchdog;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{Subprocess, run};
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use rustix::process::Signal;

use self::job::{RunJob, UNTIL_GO, until_state, watchdog_of};

const OPEN_ID: &str = "0198c0de-0000-4000-8000-000000000001";

/// One node, and a proxy in front of it. The shell's own commands bypass the proxy.
async fn behind_a_proxy() -> Result<(Shell, Proxies)> {
    let mut cluster = Cluster::init_nodes(1, &[])?;
    let proxies = Proxies::install(&mut cluster)?;
    Ok((Shell::start(cluster).await?, proxies))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_command_gets_the_grant_but_no_secret_and_its_exit_code_is_passed_on() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (job, other) = (RunJob::new(&shell, "job")?, shell.session("other").await?);
    // The command must not inherit a session id or the open id, because it could act for the
    // session with either. The other secrets are an operator's or a gateway's.
    let secrets = [
        ("EPOCHCTL_SESSION", &*other),
        ("EPOCHCTL_OPEN_ID", OPEN_ID),
        ("EPOCHCTL_DATABASE", "postgresql://owner:a@db.invalid/db"),
        ("EPOCH_LEDGER", "postgresql://gateway:b@db.invalid/db"),
        ("EPOCHCTL_KEYS", "the-folder-of-keys"),
        ("EPOCHD_TICKET", "a-nodes-ticket"),
    ];
    let script = r#"test -r "$EPOCH_CERT_FILE" && env; exit 7"#;
    let output = run(job.command("", script)?.envs(secrets)).await?;
    output.exits(7, &[])?;
    let variable = |name| {
        output
            .stdout
            .lines()
            .find_map(|line| line.strip_prefix(name))
    };
    assert_eq!(variable("EPOCH_SCOPE="), Some("job"));
    assert_eq!(variable("EPOCH_SESSION=").map(str::len), Some(43), "a hash");
    variable("EPOCH=").context("no epoch")?.parse::<u64>()?;
    let database = variable("EPOCHCTL_DATABASE=");
    assert_eq!(
        database,
        Some("postgresql://localhost:withheld-by-epochctl-run")
    );
    for (name, secret) in secrets {
        ensure!(!output.stdout.contains(secret), "{name} was passed on");
    }
    job.is_released().await?;

    // The command gets the stdin of `run`, and none of the other descriptors of `run`.
    let input = job.folder.join("input");
    std::fs::write(&input, "text\n")?;
    let mut command = job.command("", "cat; ls -l /proc/$$/fd | grep -c socket; kill -KILL $$")?;
    let reading = Subprocess::spawn(command.stdin(std::fs::File::open(input)?))?;
    let output = reading.output().await?;
    assert_eq!((output.code, &*output.stdout), (Some(137), "text\n0\n"));

    // As in a container with a read-only root, no folder can be made in TMPDIR.
    let mut command = job.command("", "test -s $EPOCH_CERT_FILE && echo $EPOCH_CERT_FILE")?;
    let output = run(command.env("TMPDIR", "/proc")).await?;
    output.exits(0, &[])?;
    ensure!(output.stdout.starts_with("/dev/shm/"), "{output:?}");
    ensure!(!std::fs::exists(output.stdout.trim())?);

    for (program, code) in [("no-such-command", 127), ("/", 126)] {
        let output = shell.run(format!("run job --holder h --ttl 5s -- {program}"));
        // A TTL below 6s gets a warning.
        output.await?.exits(code, &[program, "6s"])?;
        job.is_released().await?;
    }
    shell.acquire("job", &other).await?;
    for (flags, reason) in [("", "SCOPE_HELD"), ("--wait 100ms", "WAIT_EXPIRED")] {
        job.spawn(flags, "true")?
            .output()
            .await?
            .exits(125, &[reason])?;
    }
    shell.fails("held", 2, "INVALID_ARGUMENT").await?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_signal_before_the_command_starts_leaves_no_session_and_no_wait() -> Result<()> {
    let (mut shell, proxies) = behind_a_proxy().await?;
    let job = RunJob::new(&shell, "job")?;
    let sessions_are = async |count| {
        wait::until(&format!("there are {count} sessions"), async || {
            let list = shell.json("session list").await?;
            ensure!(list["sessions"].as_array().map_or(0, Vec::len) == count);
            Ok(())
        })
        .await
    };
    // The session opens, and the response is held back.
    proxies.hold_responses_after("runner");
    let opening = job.spawn(&format!("--endpoints {}", proxies.endpoints()), "true")?;
    sessions_are(1).await?;
    opening.signal(Signal::TERM)?;
    proxies.pass(Pass::All);
    assert_eq!(opening.output().await?.code, None);
    sessions_are(0).await?;

    shell.acquire("job", &shell.session("other").await?).await?;
    let waiting = job.spawn("--wait 10m", "true")?;
    shell.until("job", "waiting", 1).await?;
    waiting.signal(Signal::TERM)?;
    let output = waiting.output().await?;
    ensure!(output.stderr.contains("before the command"), "{output:?}");
    assert_eq!(shell.json("get job").await?["waiting"], 0);

    // A killed `run` leaves no wait either, even if it was stopped.
    let waiting = job.spawn("--wait 10m", "true")?;
    shell.until("job", "waiting", 1).await?;
    waiting.signal(Signal::STOP)?;
    until_state(watchdog_of(&waiting)?, 'T').await?;
    waiting.signal(Signal::KILL)?;
    waiting.output().await?;
    assert_eq!(shell.json("get job").await?["waiting"], 0);
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_restarted_worker_takes_over_the_wait_and_the_scope_of_its_predecessor() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let job = RunJob::new(&shell, "job")?;
    let grant = shell.acquire("job", &shell.session("other").await?).await?;
    let flags = format!("--open-id {OPEN_ID} --wait 10m --metadata nightly");
    let start = |name: &str| job.spawn(&flags, &format!("echo $EPOCH > {name}; {UNTIL_GO}"));

    let first = start("first")?;
    shell.until("job", "waiting", 1).await?;
    // Stop the predecessor, so that it learns that its wait was cancelled only after its successor
    // is waiting too.
    first.signal(Signal::STOP)?;
    until_state(watchdog_of(&first)?, 'T').await?;
    let queued = shell.json("status").await?["applied"].as_u64();
    let second = start("second")?;
    wait::until("it has opened, cancelled and queued", async || {
        let applied = shell.json("status").await?["applied"].as_u64();
        ensure!(applied >= queued.map(|index| index + 3), "{applied:?}");
        Ok(())
    })
    .await?;
    shell.until("job", "waiting", 1).await?;
    first.signal(Signal::CONT)?;
    first.output().await?.exits(125, &["WAIT_CANCELLED"])?;
    shell.until("job", "waiting", 1).await?;
    shell.json(format!("release job {grant}")).await?;
    let before: u64 = job.read("second").await?.parse()?;

    let third = start("third")?;
    let after: u64 = job.read("third").await?.parse()?;
    ensure!(after > before, "{after} is not above {before}");
    second.output().await?.exits(124, &["EPOCH_SUPERSEDED"])?;
    // The predecessor has ended without closing the session that they share.
    let state = shell.json("get job").await?;
    ensure!(
        state["epoch"] == after && state["metadata"] == "nightly",
        "{state}"
    );
    job.go()?;
    third.output().await?.exits(0, &[])?;
    job.is_released().await?;

    let changed = job.spawn(&format!("{flags} --stall-limit 1m"), "true")?;
    changed.output().await?.exits(125, &["was opened with"])?;
    shell.cluster.unharmed()
}
