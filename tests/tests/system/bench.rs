//! This file runs the bench at a tiny size. Its figures depend on the machine, so no figure
//! is compared.

use std::env;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::{binary, installed};
use epoch_tests::command_line::{Subprocess, captured, run, run_long};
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

    /// Gives `command` these folders, and puts the tests' etcd on its `PATH`.
    fn prepare(&self, command: &mut Command) -> Result<()> {
        command.arg("--data-dir").arg(self.data.path());
        command.arg("--out").arg(self.report_path());
        put_on_path(command, &installed("etcd/bin")?)?;
        // Set these variables as on a host that has real nodes. The bench's servers must not
        // inherit them.
        command.env("EPOCHD_CONFIG", "/nowhere.toml");
        command.env("ETCD_CONFIG_FILE", "/nowhere.yaml");
        Ok(())
    }

    fn bench(&self, arguments: &str) -> Result<Command> {
        let mut command = Command::new(binary("epoch-bench")?);
        command.arg("--epochd").arg(binary("epochd")?);
        command.arg("--epochctl").arg(binary("epochctl")?);
        self.prepare(command.args(arguments.split(' ')))?;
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

    fn report_path(&self) -> PathBuf {
        self.out.path().join("report.json")
    }

    fn report(&self) -> Result<Value> {
        Ok(serde_json::from_slice(&fs::read(self.report_path())?)?)
    }
}

fn put_on_path(command: &mut Command, folder: &Path) -> Result<()> {
    command.env(
        "PATH",
        format!("{}:{}", folder.display(), env::var("PATH")?),
    );
    Ok(())
}

/// Returns the row of the report that is named "shape: case: figure".
fn row<'a>(report: &'a Value, name: &str) -> Result<&'a Value> {
    let is_named = |row: &&Value| {
        let parts = ["shape", "case", "figure"].map(|key| row[key].as_str().unwrap_or_default());
        parts.join(": ") == name
    };
    let rows = report["results"].as_array().context("no results")?;
    let row = rows.iter().find(is_named);
    row.with_context(|| format!("no {name} in {report}"))
}

/// Checks that each of `systems` has a figure above zero for each "shape: case: figure".
fn check_figures(report: &Value, systems: &[&str], expected: &[&str]) -> Result<()> {
    for name in expected {
        let row = row(report, name)?;
        for system in systems {
            ensure!(row[system]["median"].as_f64() > Some(0.0), "{row}");
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn the_loads_run_on_both_systems() -> Result<()> {
    let folders = Folders::new()?;
    let arguments = format!("acquire batch handover keepalive {TINY}");
    let output = run_long(&mut folders.bench(&arguments)?).await?;
    output.exits(0, &["keepalive on etcd"])?;
    ensure!(output.stdout.contains("3 waiters"), "{output:?}");
    let expected = [
        "acquire: 3 clients: rate",
        "acquire: 3 clients: generator's CPU",
        "batch: 3 clients: p99",
        "handover: 3 waiters: rate",
        "keepalive: idle cluster, 1 session: p50",
        "keepalive: single, 3 sessions: p50",
        "keepalive: batched, 3 sessions: servers' CPU",
    ];
    check_figures(&folders.report()?, &["epochd", "etcd"], &expected)?;
    folders.check_clean()
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn jobs_that_write_no_row_fail_the_run() -> Result<()> {
    let (folders, scripts) = (Folders::new()?, tempfile::tempdir()?);
    let idle = scripts.path().join("idle");
    let claims = "case $2 in *describe*) exit; esac
        while echo 1 2; do sleep 0.01; done & read _; kill $!";
    fs::write(&idle, format!("#!/bin/sh\n{claims}"))?;
    fs::set_permissions(&idle, Permissions::from_mode(0o755))?;
    let mut bench = folders.bench("job --no-etcd --clients 1 --duration 30ms --repetitions 1")?;
    let output = run_long(bench.arg("--python").arg(&idle)).await?;
    output.exits(1, &["Python, 1 worker", "jobs have written 0 rows"])?;
    folders.check_clean()
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn an_interrupted_bench_leaves_no_server() -> Result<()> {
    for (signal, system) in [(Signal::TERM, "local"), (Signal::KILL, "etcd")] {
        let folders = Folders::new()?;
        let mut command = folders.bench("acquire --clients 1 --duration 100ms")?;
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

/// Returns a script in `folder` that is named like `real` and runs it, but fails if the first
/// argument is `failing`.
fn broken(folder: &TempDir, real: &Path, failing: &str) -> Result<PathBuf> {
    let path = folder.path().join(real.file_name().context("no name")?);
    let script = format!("#!/bin/sh\n[ $1 = {failing} ] && echo out of luck && exit 1\nexec");
    fs::write(&path, format!("{script} {real:?} \"$@\""))?;
    fs::set_permissions(&path, Permissions::from_mode(0o755))?;
    Ok(path)
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn epochd_keeps_its_figures_if_only_etcd_fails() -> Result<()> {
    let (folders, scripts) = (Folders::new()?, tempfile::tempdir()?);
    broken(&scripts, &installed("etcd/bin/etcd")?, "--name")?;
    let mut bench = folders.bench("acquire --clients 3 --duration 100ms --repetitions 2")?;
    put_on_path(&mut bench, scripts.path())?;
    let output = run(&mut bench).await?;
    output.exits(1, &["acquire failed on etcd", "out of luck"])?;
    let report = folders.report()?;
    check_figures(&report, &["epochd"], &["acquire: 3 clients: rate"])?;
    let row = &report["results"][0];
    assert_eq!(row["epochd"]["values"].as_array().map(Vec::len), Some(2));
    ensure!(row["etcd"].is_null(), "{row}");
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
    assert_eq!(folders.report()?["results"], Value::Array(Vec::new()));
    folders.check_clean()
}

#[tokio::test]
#[ignore = "needs tools (shell, etcd, postgres): run scripts/test all"]
async fn mistakes_are_named_before_anything_starts() -> Result<()> {
    let folders = Folders::new()?;
    fs::write(folders.report_path(), "earlier")?;
    for (arguments, code, part) in [
        ("--lease-table --round-trip 2ms", 2, "cannot be used with"),
        ("--clients 1,000", 2, "--clients"),
        ("--duration 0s", 2, "above zero"),
        ("--epochd /nowhere", 2, "--epochd"),
        ("--epochd /bin/true", 1, "is not epochd"),
        ("hold --python /bin/false", 1, "import epochd and psycopg"),
        ("hold --node-modules /nowhere", 1, "packages epochd and pg"),
        ("acquire", 1, "give --out a new file"),
    ] {
        let output = run(&mut folders.bench(arguments)?).await?;
        output.exits(code, &[part])?;
    }
    assert_eq!(fs::read_to_string(folders.report_path())?, "earlier");
    folders.check_clean()
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (shell, etcd, postgres): run scripts/test long"]
    async fn an_added_flush_and_round_trip_reach_both_systems() -> Result<()> {
        let folders = Folders::new()?;
        let arguments = format!("job stability --flush 20ms --round-trip 30ms {TINY}");
        run_long(&mut folders.bench(&arguments)?)
            .await?
            .exits(0, &[])?;
        let report = folders.report()?;
        let p50 = row(&report, "stability: 3 clients: p50")?;
        let grant = "job: Rust, 3 workers, token column: grant's round trips";
        let grant = row(&report, grant)?;
        // A commit takes at least the added flush and round trip, which are 50 ms together. A busy
        // machine only adds to that.
        for system in ["epochd", "etcd"] {
            ensure!(p50[system]["median"].as_f64() >= Some(50.0), "{p50}");
            ensure!(grant[system]["median"].as_f64() >= Some(1.0), "{grant}");
        }
        eventually!(folders.servers("")? == 0);
        folders.check_clean()
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, etcd, postgres): run scripts/test long"]
    async fn the_shapes_that_flood_or_fill_a_cluster_run() -> Result<()> {
        let folders = Folders::new()?;
        let arguments = format!("flood memory growth {TINY} --held 1000");
        let output = run_long(&mut folders.bench(&arguments)?).await?;
        output.exits(0, &["memory on etcd"])?;
        let report = folders.report()?;
        let expected = [
            "flood: beside 3 callers: p99 over the quiet one",
            "growth: 0 scopes: rate",
            "growth: 1,000 scopes: leader's memory",
        ];
        check_figures(&report, &["epochd"], &expected)?;
        // Check only that the figure exists, because so few scopes may take no new memory.
        let memory = row(&report, "memory: 1,000 scopes: memory")?;
        ensure!(memory["etcd"]["median"].is_number(), "{memory}");
        folders.check_clean()
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, etcd, postgres, python, node): run scripts/test long"]
    async fn jobs_and_held_grants_are_measured_in_every_language() -> Result<()> {
        let folders = Folders::new()?;
        let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/bench"));
        script.args("job hold --clients 1 --held 5 --duration 30ms --repetitions 1".split(' '));
        folders.prepare(script.arg("--lease-table"))?;
        script.env("EPOCH_BENCH_BIN", binary("epoch-bench")?);
        script.env("EPOCHD_BIN", binary("epochd")?);
        // Set these variables as in an operator's shell. No worker may inherit them.
        script.env("EPOCHCTL_TOKEN_FILE", "/nowhere");
        script.env("PGSSLMODE", "require");
        let output = run_long(&mut script).await?;
        output.exits(0, &[])?;
        let report = folders.report()?;
        for case in [
            "Rust, 1 worker, transaction",
            "Rust, 1 worker, token column",
            "Python, 1 worker, transaction",
            "Python, 1 worker, one statement",
            "Python, 1 worker, token column",
            "TypeScript, 1 worker, transaction",
            "TypeScript, 1 worker, one statement",
            "TypeScript, 1 worker, token column",
        ] {
            for figure in ["rate", "p50", "grant's p50", "database's CPU"] {
                let systems = ["epochd", "etcd", "postgres", "postgres_alone"];
                check_figures(&report, &systems, &[&format!("job: {case}: {figure}")])?;
            }
        }
        // Check only that the rows exist, because in so short a time a holder may use no CPU at all.
        for case in ["Python, 5 grants", "TypeScript, 5 grants"] {
            row(&report, &format!("hold: {case}: holder's CPU"))?;
        }
        folders.check_clean()
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, etcd, postgres): run scripts/test long"]
    async fn faults_are_timed_on_both_systems() -> Result<()> {
        let folders = Folders::new()?;
        let arguments = format!("failover restart {TINY}");
        let output = run_long(&mut folders.bench(&arguments)?).await?;
        output.exits(0, &[])?;
        let expected = [
            "failover: kill -9: time without a grant",
            "failover: SIGSTOP: time without a grant",
            "restart: 100 scopes: start to first grant",
        ];
        check_figures(&folders.report()?, &["epochd", "etcd"], &expected)?;
        folders.check_clean()
    }
}
