//! This file runs `epochctl bench` at a tiny size. Its figures depend on the machine, so no figure
//! is compared.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::{binary, installed};
use epoch_tests::command_line::{Subprocess, captured, epochctl, run, run_long, run_offline};
use epoch_tests::{eventually, folder, procfs};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;

const TINY: &str = "--clients 3 --held 100 --duration 100ms --repetitions 1";

/// Two folders: one for the nodes' data, and one for the report. PostgreSQL's user can enter the
/// data folder.
struct Folders {
    data: TempDir,
    out: TempDir,
}

impl Folders {
    fn new() -> Result<Self> {
        let (data, out) = (tempfile::tempdir()?, tempfile::tempdir()?);
        fs::set_permissions(&data, Permissions::from_mode(0o755))?;
        Ok(Self { data, out })
    }

    fn bench(&self, arguments: &str) -> Result<Command> {
        let mut command = epochctl("", ["bench"])?;
        command.args(arguments.split(' ')).arg("--out");
        command.arg(self.out.path()).env("TMPDIR", self.data.path());
        // Set these variables as on a host that has real nodes. The bench's servers must not
        // inherit them.
        command.env("EPOCHD_CONFIG", "/nowhere.toml");
        command.env("ETCD_CONFIG_FILE", "/nowhere.yaml");
        Ok(command)
    }

    fn beside_etcd(&self, arguments: &str) -> Result<Command> {
        let mut command = self.bench(arguments)?;
        command.arg("--etcd").arg(installed("etcd/bin/etcd")?);
        Ok(command)
    }

    /// Counts the running servers whose data is in this folder and whose arguments contain `part`.
    fn servers(&self, part: &str) -> Result<usize> {
        procfs::processes_with(&format!("{}/{part}", self.data.path().display()))
    }

    fn check_clean(&self) -> Result<()> {
        ensure!(self.servers("")? == 0, "a server is left");
        let left = fs::read_dir(&self.data)?.next();
        ensure!(left.is_none(), "{left:?} is left");
        Ok(())
    }

    fn report(&self) -> Result<Value> {
        let json = fs::read(self.out.path().join("report.json"))?;
        Ok(serde_json::from_slice(&json)?)
    }
}

/// Checks that each of `systems` has a figure above zero for each "shape: case: figure".
fn check_figures(report: &Value, systems: &[&str], expected: &[&str]) -> Result<()> {
    let rows = report["results"].as_array().context("no results")?;
    let name = |row: &Value| {
        ["shape", "case", "figure"]
            .map(|it| row[it].to_string())
            .join(": ")
    };
    for wanted in expected {
        let row = rows
            .iter()
            .find(|row| name(row).replace('"', "") == *wanted);
        let row = row.with_context(|| format!("no {wanted} in {report}"))?;
        for system in systems {
            ensure!(row[system]["median"].as_f64() > Some(0.0), "{row}");
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn every_load_runs_on_both_systems_and_the_ratios_come_first() -> Result<()> {
    let folders = Folders::new()?;
    let arguments = format!("acquire acquire-release handover keepalive watch idle {TINY}");
    let output = run_long(&mut folders.beside_etcd(&arguments)?).await?;
    output.exits(0, &["watch on etcd"])?;
    ensure!(output.stdout.starts_with("Ratios"), "{output:?}");
    let expected = [
        "acquire: 3 clients: rate",
        "acquire: 3 clients: generator's CPU",
        "acquire: 3 clients, batched: rate",
        "keepalive: idle cluster, 1 session: p50",
        "acquire-release: 3 clients: p99",
        "handover: 3 waiters: rate",
        "keepalive: single, 3 sessions: servers' CPU",
        "keepalive: through a follower, 3 sessions: rate",
        "watch: 3 watchers: p50",
    ];
    check_figures(&folders.report()?, &["epochd", "etcd"], &expected)?;
    let page = fs::read_to_string(folders.out.path().join("report.html"))?;
    ensure!(page.contains("beside etcd 3.") && page.contains("<svg"));
    for text in [
        "etcd's client does not batch",
        "on, at format ",
        "busiest node's CPU",
    ] {
        ensure!(output.stdout.contains(text), "{output:?}");
    }
    folders.check_clean()
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn a_lease_table_with_a_synchronous_standby_is_measured_too() -> Result<()> {
    let folders = Folders::new()?;
    let arguments = format!("acquire-release --against postgres {TINY} --clients 40");
    let output = run_long(&mut folders.bench(&arguments)?).await?;
    output.exits(0, &[])?;
    ensure!(output.stdout.contains("by PostgreSQL "), "{output:?}");
    // The run has more clients than connections.
    let expected = ["acquire-release: 40 clients: servers' CPU"];
    check_figures(&folders.report()?, &["epochd", "postgres"], &expected)?;
    folders.check_clean()
}

/// Returns a baseline with this checkout's guard, and the packages that `scripts/bench` lays out.
async fn baseline_of_this_checkout() -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    let steps = run_offline("guard sql").await?.stdout;
    fs::write(folder.path().join("guard.sql"), steps)?;
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("..");
    for name in ["python", "node_modules"] {
        let packages = target.join("bench-packages").join(name);
        symlink(packages, folder.path().join(name))?;
    }
    Ok(folder)
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres, python, node): run scripts/test all"]
async fn jobs_and_held_grants_are_measured_in_every_language() -> Result<()> {
    let folders = Folders::new()?;
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/bench"));
    script.args("job hold --clients 1 --held 5 --duration 30ms --repetitions 1".split(' '));
    script.arg("--etcd").arg(installed("etcd/bin/etcd")?);
    script.arg("--data-dir").arg(folders.data.path());
    script.arg("--out").arg(folders.out.path());
    let baseline = baseline_of_this_checkout().await?;
    script.arg("--baseline").arg(baseline.path());
    script.env("EPOCHD_BIN", binary("epochd")?);
    // Set these variables as in an operator's shell. No worker may inherit them.
    script.env("EPOCHCTL_TOKEN_FILE", "/nowhere");
    script.env("PGSSLMODE", "require");
    let output = run_long(&mut script).await?;
    output.exits(0, &[])?;
    ensure!(output.stdout.starts_with("Scorecard"), "{output:?}");
    let report = folders.report()?;
    for language in ["Rust", "Python", "TypeScript"] {
        for figure in ["rate", "p99", "grant's p50", "database's CPU"] {
            let expected = format!("job: {language}, 1 worker: {figure}");
            let systems = ["epochd", "etcd", "postgres", "postgres_alone"];
            check_figures(&report, &systems, &[&expected])?;
        }
    }
    let forms = [
        "job: Rust, 1 worker, token column: rate",
        "job: Python, 1 worker, token column: rate",
        "job: Python, 1 worker, one statement: rate",
        "job: Python, 1 worker, baseline: rate",
        "job: TypeScript, 1 worker, token column: rate",
        "job: TypeScript, 1 worker, one statement: rate",
        "job: TypeScript, 1 worker, baseline: rate",
    ];
    check_figures(&report, &["epochd", "etcd"], &forms)?;
    ensure!(output.stdout.contains("A whole job"), "{output:?}");
    // Check only that the rows exist, because in so short a time a holder may use no CPU at all.
    for case in ["Python, 5 grants", "TypeScript, 5 grants"] {
        ensure!(output.stdout.contains(case), "{output:?}");
    }
    folders.check_clean()
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn without_python_and_node_only_rusts_grant_is_timed_in_round_trips() -> Result<()> {
    let (folders, empty) = (Folders::new()?, tempfile::tempdir()?);
    let mut bench = folders.bench(&format!("job hold --round-trip 20ms {TINY}"))?;
    let output = run_long(bench.env("PATH", empty.path())).await?;
    let notes = ["Python's rows were left", "TypeScript's rows were left"];
    output.exits(0, &notes)?;
    let report = folders.report()?;
    let rows = report["results"].as_array().context("no results")?;
    let is_rusts = |row: &Value| row["case"].to_string().contains("Rust, 3 workers");
    ensure!(rows.iter().all(is_rusts), "{report}");
    let is_grant = |row: &&Value| row["figure"] == "grant's round trips";
    let grant = rows.iter().find(is_grant).context("no grant was timed")?;
    // A commit takes at least one round trip, and a busy machine only makes it longer.
    ensure!(grant["epochd"]["median"].as_f64() >= Some(1.0), "{grant}");
    folders.check_clean()
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres, python, node): run scripts/test all"]
async fn jobs_that_write_no_row_fail_the_run() -> Result<()> {
    let (folders, scripts) = (Folders::new()?, tempfile::tempdir()?);
    let idle = scripts.path().join("idle");
    let claims = "case $2 in *describe*) exit; esac
        while echo 1 2; do sleep 0.01; done & read _; kill $!";
    fs::write(&idle, format!("#!/bin/sh\n{claims}"))?;
    fs::set_permissions(&idle, Permissions::from_mode(0o755))?;
    let mut bench = folders.bench("job --clients 1 --duration 30ms --repetitions 1")?;
    let output = run_long(bench.arg("--python").arg(&idle)).await?;
    output.exits(1, &["Python, 1 worker", "jobs have written 0 rows"])?;
    folders.check_clean()
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn faults_are_timed_on_both_systems() -> Result<()> {
    let folders = Folders::new()?;
    let arguments = format!("failover restart -o json {TINY}");
    let output = run_long(&mut folders.beside_etcd(&arguments)?).await?;
    output.exits(0, &[])?;
    let expected = [
        "failover: kill -9: time without a grant",
        "failover: SIGSTOP: time without a grant",
        "failover: SIGTERM: time without a grant",
        "restart: 100 scopes: start to first grant",
    ];
    check_figures(&output.json()?, &["epochd", "etcd"], &expected)?;
    folders.check_clean()
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn an_interrupted_bench_leaves_no_server() -> Result<()> {
    for (signal, system) in [(Signal::TERM, "local"), (Signal::KILL, "etcd")] {
        let folders = Folders::new()?;
        let mut command =
            folders.beside_etcd("acquire --calls single --clients 1 --duration 100ms")?;
        let bench = Subprocess::spawn(captured(command.args(["--repetitions", "100"])))?;
        eventually!(folders.servers(&format!("epochd-{system}-"))? == 3);
        if system == "etcd" {
            // Wait until each etcd node has created its database. Before that point, a node may
            // survive when the bench is killed.
            let is_database = |file: &PathBuf| file.ends_with("member/snap/db");
            let databases = || {
                anyhow::Ok(
                    folder::files(folders.data.path())?
                        .into_iter()
                        .filter(is_database)
                        .count(),
                )
            };
            eventually!(databases()? == 3);
        }
        bench.signal(signal)?;
        let output = bench.output().await?;
        eventually!(folders.servers("")? == 0);
        if signal == Signal::TERM {
            output.exits(1, &["interrupted"])?;
            folders.check_clean()?;
        }
    }
    Ok(())
}

/// Returns a script in `folder` that runs `real`, but fails if the first argument is `failing`.
fn broken(folder: &TempDir, real: &Path, failing: &str) -> Result<PathBuf> {
    let path = folder.path().join("broken");
    let script = format!("#!/bin/sh\n[ $1 = {failing} ] && echo out of luck && exit 1\nexec");
    fs::write(&path, format!("{script} {real:?} \"$@\""))?;
    fs::set_permissions(&path, Permissions::from_mode(0o755))?;
    Ok(path)
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn epochd_keeps_its_figures_if_only_etcd_fails() -> Result<()> {
    let (folders, scripts) = (Folders::new()?, tempfile::tempdir()?);
    let broken = broken(&scripts, &installed("etcd/bin/etcd")?, "--name")?;
    let mut bench =
        folders.bench("acquire --calls single --clients 3 --duration 100ms --repetitions 2")?;
    let output = run(bench.arg("--etcd").arg(&broken)).await?;
    output.exits(1, &["acquire failed on etcd", "out of luck"])?;
    let report = folders.report()?;
    check_figures(&report, &["epochd"], &["acquire: 3 clients: rate"])?;
    let row = &report["results"][0];
    assert_eq!(row["epochd"]["values"].as_array().map(Vec::len), Some(2));
    ensure!(row["etcd"].is_null() && row["ratio"].is_null(), "{row}");
    assert_eq!(report["failures"].as_array().map(Vec::len), Some(1));
    folders.check_clean()
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn a_node_that_exits_fails_the_run_with_its_last_words() -> Result<()> {
    let (folders, scripts) = (Folders::new()?, tempfile::tempdir()?);
    let broken = broken(&scripts, &binary("epochd")?, "serve")?;
    let output = run(folders.bench("acquire")?.arg("--epochd").arg(&broken)).await?;
    output.exits(1, &["acquire failed on epochd", "out of luck"])?;
    ensure!(output.stdout.is_empty(), "{output:?}");
    folders.check_clean()
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn mistakes_are_named_before_anything_starts() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let report = &folder.path().join("report.html");
    fs::write(report, "earlier")?;
    for (arguments, part) in [
        ("aquire", "acquire"),
        ("--against consul", "etcd"),
        ("--against etcd,consul", "postgres"),
        ("--against postgres --round-trip 2ms", "leave postgres out"),
        ("--clients 1,0", "--clients"),
        ("--held 0,100,000", "100k,1M"),
        ("--duration 2h", "at most 1h"),
        ("--data-dir /nowhere", "--data-dir"),
        ("--etcd /nowhere", "no file /nowhere"),
        ("--etcd /bin/true", "is not etcd"),
        ("--epochd /bin/false", "is not epochd"),
        ("job --python /bin/false", "can import epochd and psycopg"),
        ("hold --node-modules /nowhere", "the packages epochd and pg"),
        ("job --baseline /nowhere", "/nowhere has no guard.sql"),
        ("acquire", "an earlier run"),
    ] {
        let line = format!("bench {arguments} --out {}", folder.path().display());
        run_offline(line).await?.exits(2, &[part])?;
    }
    assert_eq!(fs::read_to_string(report)?, "earlier");
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (shell, etcd, postgres): run scripts/test long"]
    async fn an_added_flush_and_round_trip_reach_both_systems() -> Result<()> {
        let folders = Folders::new()?;
        let arguments = format!("stability --flush 20ms --round-trip 30ms {TINY}");
        run_long(&mut folders.beside_etcd(&arguments)?)
            .await?
            .exits(0, &[])?;
        let report = folders.report()?;
        let rows = report["results"].as_array().context("no results")?;
        let p50 = rows.iter().find(|row| row["figure"] == "p50");
        for system in ["epochd", "etcd"] {
            // The added flush and round trip take 50 ms together, and a busy machine only adds to
            // that.
            ensure!(
                p50.context("no p50")?[system]["median"].as_f64() >= Some(50.0),
                "{report}"
            );
        }
        eventually!(folders.servers("")? == 0);
        folders.check_clean()
    }

    #[tokio::test]
    #[ignore = "needs tools (shell): run scripts/test long"]
    async fn the_shapes_that_fill_a_cluster_run_on_epochd_alone() -> Result<()> {
        let folders = Folders::new()?;
        let arguments = format!("memory growth --held 1000 {TINY}");
        let output = run_long(&mut folders.bench(&arguments)?).await?;
        output.exits(0, &[])?;
        let expected = [
            "memory: own sessions, 1,000 scopes: memory",
            "growth: 1,000 scopes: relative rate",
        ];
        check_figures(&folders.report()?, &["epochd"], &expected)?;
        folders.check_clean()
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, etcd, postgres): run scripts/test long"]
    async fn the_remaining_shapes_run_on_epochd_alone() -> Result<()> {
        let folders = Folders::new()?;
        let arguments = format!("verify guard steady flood {TINY}");
        let output = run_long(&mut folders.bench(&arguments)?).await?;
        output.exits(0, &[])?;
        let expected = [
            "verify: first use: time",
            "guard: SQLite, guarded: time",
            "guard: PostgreSQL, guarded: time",
            "steady: 1s: follower 2",
            "steady: 1s: servers' CPU",
            "flood: beside 3 callers: p99 over the quiet one",
        ];
        check_figures(&folders.report()?, &["epochd"], &expected)?;
        folders.check_clean()
    }
}
