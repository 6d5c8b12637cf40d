//! Runs the Python package's pytest suite against a real cluster, PostgreSQL and PgBouncer.
//!
//! The package is laid out from the sources and the workspace's own build of the native module. With
//! `EPOCHD_PYTHON` set, that interpreter runs the suite with the wheel that it has installed.

use std::env;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{TrustFollower, TrustSettings};
use epoch_core::{Intent, PayloadDigest, Reason};
use epoch_guard::sqlite::{SqliteGuard, SqliteSettings, Write, WriteError};
use epoch_tests::binaries::{binary, installed, python_module};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{run, run_epochctl};
use epoch_tests::eventually;
use epoch_tests::grants::JsonGrant;
use epoch_tests::postgres::Postgres;
use rusqlite::Connection;
use tempfile::TempDir;
use tokio::process::Command;

const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/epoch-python");
const UNATTENDED: &str = "tests/test_unattended.py";
const POOL_FAULTS: &str = "tests/test_pool_faults.py";
const GATEWAY: &str = "tests/gateway";
const FIXTURE: &str = "tests/fixture";
const FORKS: &str = "tests/forks";
pub(crate) const JOBS: &str = "tests/jobs";
pub(crate) const MAINTENANCE: &str = "tests/maintenance";
pub(crate) const WORKFLOWS: &str = "tests/workflows";

/// An interpreter that can import `epochd`, and that finds a cluster as `epochctl` does.
pub(crate) struct Python {
    pub(crate) command: Command,
    /// The folder that `PYTHONPATH` names.
    _folder: TempDir,
}

impl Python {
    fn of(cluster: &Cluster) -> Result<Self> {
        let mut python = Self::without_cluster()?;
        let endpoints = cluster.endpoints();
        python.command.env("EPOCHCTL_ENDPOINTS", endpoints);
        Ok(python)
    }

    pub(crate) fn without_cluster() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let mut command = match env::var_os("EPOCHD_PYTHON") {
            Some(python) => Command::new(python),
            None => {
                lay_out(&folder.path().join("epochd"))?;
                let plugin = format!("{PACKAGE}/python/pytest_epochd");
                symlink(plugin, folder.path().join("pytest_epochd"))?;
                Command::new(installed("python/venv/bin/python")?)
            }
        };
        for (name, _) in env::vars().filter(|(name, _)| name.starts_with("EPOCHCTL_")) {
            command.env_remove(name);
        }
        command
            .env("PYTHONPATH", folder.path())
            .env("EPOCHCTL_BIN", binary("epochctl")?)
            .env("LAUNCH_POSTGRES_BIN", binary("launch-postgres")?)
            // The environment's other plugins are slow to load.
            .env("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        Ok(Self {
            command,
            _folder: folder,
        })
    }

    /// Runs Python to its end. Its output goes to the test's stdout and stderr.
    pub(crate) async fn run(mut self, arguments: &[&str]) -> Result<()> {
        let status = self.command.current_dir(PACKAGE).args(arguments).status();
        let status = status.await.context("starting Python")?;
        ensure!(status.success(), "python {arguments:?} ended with {status}");
        Ok(())
    }
}

pub(crate) fn lay_out(package: &Path) -> Result<()> {
    fs::create_dir(package)?;
    for entry in fs::read_dir(format!("{PACKAGE}/python/epochd"))? {
        let entry = entry?;
        // Skip any native module that `maturin develop` has left among the sources.
        if entry.path().extension().is_none_or(|end| end != "so") {
            symlink(entry.path(), package.join(entry.file_name()))?;
        }
    }
    let native = python_module()?;
    Ok(symlink(native, package.join("_native.abi3.so"))?)
}

/// `PYTEST_ADDOPTS="-k story -s"` selects tests and shows what they print.
#[tokio::test]
#[ignore = "needs tools (shell, python, node, postgres, pgbouncer): run scripts/test all"]
async fn the_package_passes_its_suite() -> Result<()> {
    // Use slow elections, because the debug build's leader must keep leading beside a worker that
    // spins.
    let cluster = Cluster::start_with(&["--heartbeat-ms", "200", "--election-ms", "1000"]);
    let (mut cluster, postgres) = tokio::try_join!(cluster, Postgres::start())?;
    let chain = run_epochctl(&cluster.endpoints(), &["key", "bundle"]).await?;
    let pin = cluster.pin()?.to_string();
    let guarded = postgres.guarded_database("python", &pin, &chain.stdout);
    guarded.await?;
    let pooler = postgres.pgbouncer().await?;
    let mut python = Python::of(&cluster)?;
    python
        .command
        .env("EPOCHD_BIN", binary("epochd")?)
        .env("EPOCHD_TEST_PIN", pin)
        .env("EPOCHD_TEST_ADMIN_URL", postgres.url("test", "python"))
        .env("EPOCHD_TEST_POOLER_URL", pooler.url("app", "python"))
        .env("EPOCHD_TEST_POSTGRES_LOG", postgres.log())
        .env("DATABASE_URL", postgres.url("app", "python"));
    let mut suite = vec!["-m", "pytest", "-q", "-m", "not tls"];
    for other_suite in [
        UNATTENDED,
        POOL_FAULTS,
        GATEWAY,
        FIXTURE,
        FORKS,
        JOBS,
        MAINTENANCE,
        WORKFLOWS,
    ] {
        suite.extend(["--ignore", other_suite]);
    }
    python.run(&suite).await?;
    cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell, python, node, postgres, pgbouncer): run scripts/test all"]
async fn guards_in_the_process_honour_a_max_future_statement() -> Result<()> {
    const DAY_MS: u32 = 86_400_000;
    let mut cluster = Cluster::init_nodes(1, &[])?;
    cluster.make_bendable()?;
    let mut cluster = cluster.started().await?;
    let client = cluster.leader_client().await?;
    let grant = async || JsonGrant::acquire(&client, &uuid::Uuid::new_v4().to_string()).await;
    let first = grant().await?.epoch;
    cluster.bend(1, (3 * DAY_MS).into())?;
    eventually!(epoch_core::epoch_time::ms_of(grant().await?.epoch - first) > u64::from(DAY_MS));
    cluster.bend(1, 0)?;
    eventually!(client.cluster().await?["clock"]["poisoned"] == true);
    let root = format!("--root={}/root-key.json", cluster.path().display());
    let clock = cluster
        .epochctl_ok(&["statement", "make", "clock", "--for=1h", &root])
        .await?;
    cluster
        .epochctl_ok(&["statement", "put", clock.trim()])
        .await?;
    eventually!(grant().await.is_ok());
    let future = cluster
        .epochctl_ok(&[
            "statement",
            "make",
            "max-future",
            "--ahead=4d",
            "--for=1h",
            &root,
        ])
        .await?;
    let pin = cluster.pin()?.to_string();
    Python::of(&cluster)?
        .run(&["tests/programs/far_epochs.py", future.trim(), &pin])
        .await?;
    cluster.unharmed()
}

/// Runs pytest tests that start, copy and stop their own PostgreSQL servers. The cluster has one
/// node, because the busy backends can starve a larger cluster until it loses its leader.
async fn run_unattended(tests: &str) -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let mut python = Python::of(&cluster)?;
    let pin = cluster.pin()?.to_string();
    python.command.env("EPOCHD_TEST_PIN", pin);
    python.run(&["-m", "pytest", "-q", tests]).await?;
    cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell, python, node, postgres, pgbouncer): run scripts/test all"]
async fn a_holder_goes_on_after_its_database_fails_over() -> Result<()> {
    let test = "test_holders_go_on_and_replaced_workers_are_refused[standby]";
    run_unattended(&format!("{UNATTENDED}::{test}")).await
}

#[tokio::test]
#[ignore = "needs tools (shell, python, node, postgres, pgbouncer): run scripts/test all"]
async fn requests_and_tool_calls_are_fenced_by_a_gateway() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let mut python = Python::of(&cluster)?;
    python
        .command
        .env("EPOCH_PIN", cluster.pin()?.to_string())
        .env("EPOCH_GATEWAY_BIN", binary("epoch-gateway")?)
        .env("EPOCHD_TEST_NODE_MODULES", installed("node/node_modules")?);
    python.run(&["-m", "pytest", "-q", GATEWAY]).await?;
    cluster.unharmed()
}

/// These tests run in a separate process, because the fixture points every client at its own
/// cluster.
#[tokio::test]
#[ignore = "needs tools (shell, python, node, postgres, pgbouncer): run scripts/test all"]
async fn the_fixture_gives_users_tests_a_private_cluster() -> Result<()> {
    let mut python = Python::without_cluster()?;
    python.command.env("EPOCHD_BIN", binary("epochd")?);
    let gateway = binary("epoch-gateway")?;
    python.command.env("EPOCH_GATEWAY_BIN", gateway);
    let (ours, fake_files) = ("-ppytest_epochd", "-ppyfakefs.pytest_plugin");
    let suite = ["-m", "pytest", "-q", ours, fake_files, FIXTURE];
    python.run(&suite).await
}

/// The wheel must not enable tokio's `signal` feature. With it, if a forked child closed its
/// inherited descriptors and reused their numbers, tokio would read from the child's own sockets.
#[tokio::test]
#[ignore = "needs tools (shell, python, node, postgres, pgbouncer): run scripts/test all"]
async fn the_wheel_is_built_without_tokios_signals() -> Result<()> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--frozen", "--edges=normal", "--format={p} {f}"]);
    let tree = run(tree.arg("--prefix=none").current_dir(PACKAGE)).await?;
    tree.exits(0, &[])?;
    let tokio = tree.stdout.lines().find(|it| it.starts_with("tokio v"));
    let tokio = tokio.context("the package does not use tokio")?;
    ensure!(!tokio.contains("signal"), "{tokio}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell, python, node, postgres, pgbouncer): run scripts/test all"]
async fn the_package_connects_with_tls_files_and_tokens() -> Result<()> {
    let mut cluster = Cluster::init_with_certificates()?.started().await?;
    let mut python = Python::of(&cluster)?;
    python
        .command
        .env("EPOCHD_TEST_CLUSTER", cluster.path())
        .env("EPOCHD_TEST_PIN", cluster.pin()?.to_string());
    python
        .run(&["-m", "pytest", "-q", "tests/test_tls.py"])
        .await?;
    cluster.unharmed()
}

/// Python installs the tables and writes; Rust replays that write; Python replays Rust's.
#[tokio::test]
#[ignore = "needs tools (shell, python, node, postgres, pgbouncer): run scripts/test all"]
async fn rust_and_python_share_one_sqlite_file() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("shared.db").display().to_string();
    let client = cluster.library_client()?;
    let trust = TrustFollower::start(
        client.clone(),
        cluster.pin()?.into(),
        TrustSettings::default(),
    );
    let guard = SqliteGuard::new(
        Arc::clone(trust.await?.verifier()),
        SqliteSettings::default(),
    );
    let (scope, holder) = ("reports/shared".parse()?, "rust".parse()?);
    let session = client
        .open_session(&holder, Duration::from_secs(60))
        .await?;
    let write = |certificate: &str, intent: &str| -> Result<_> {
        let intent = Intent {
            id: intent.parse()?,
            payload: PayloadDigest::of(b"text"),
        };
        let write = Write {
            scope: &scope,
            certificate: certificate.into(),
            intent: Some(&intent),
            expected_revision: None,
            now_ms: epoch_tests::clock::unix_ms(),
        };
        Ok(
            guard.write(&mut Connection::open(&file)?, &write, |transaction| {
                let inserted = transaction.execute("INSERT INTO report VALUES ('rust')", []);
                inserted.map(|_| b"by rust".to_vec())
            }),
        )
    };
    let script = "tests/programs/share_sqlite.py";

    Python::of(&cluster)?.run(&[script, &file, "first"]).await?;
    let grant = session.acquire(&scope).await?;
    let replay = write(&grant.certificate(), "python")??;
    ensure!(
        replay.replayed && replay.outcome == b"by python",
        "{replay:?}"
    );
    ensure!(write(&grant.certificate(), "rust")??.revision == 2);
    grant.release().await?;

    Python::of(&cluster)?.run(&[script, &file, "again"]).await?;
    let late = write(&grant.certificate(), "late")?;
    let reason = Reason::EpochSuperseded;
    ensure!(matches!(&late, Err(WriteError::Guard(error)) if error.reason() == reason));
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (shell, python, node, postgres, pgbouncer): run scripts/test all"]
async fn a_record_write_that_timed_out_never_undoes_later_ones() -> Result<()> {
    const WORKER: &str = "
import epochd
with epochd.connect(ttl='10m') as client, client.grant('crawl') as g:
    for page in range(20):
        g.put_record(str(page))
    g.put_record('done')
    assert g.get_record().text == 'done'
";
    crate::retries::records::with_a_late_first_write(async |endpoint| {
        let mut python = Python::without_cluster()?;
        python.command.env("EPOCHCTL_ENDPOINTS", endpoint);
        python.run(&["-c", WORKER]).await
    })
    .await
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node, postgres, pgbouncer, last-wheel): run scripts/test long"]
    async fn workers_go_on_unattended_after_failovers_restores_and_upgrades() -> Result<()> {
        run_unattended(UNATTENDED).await
    }

    #[tokio::test]
    #[ignore = "needs tools (python, uwsgi, valkey): run scripts/test long"]
    async fn a_client_and_a_verifier_work_in_servers_that_fork() -> Result<()> {
        let mut python = Python::without_cluster()?;
        python
            .command
            .env("EPOCHD_BIN", binary("epochd")?)
            .env("UWSGI_BIN", installed("uwsgi/bin/uwsgi")?)
            .env("VALKEY_BIN", installed("valkey/bin/valkey-server")?);
        python.run(&["-m", "pytest", "-q", FORKS]).await
    }

    /// `EPOCH_POOL_TASKS` sets the number of tasks.
    #[tokio::test]
    #[ignore = "needs tools (python, postgres): run scripts/test long"]
    async fn a_pool_of_agents_and_its_watches_outlast_faults() -> Result<()> {
        let mut python = Python::without_cluster()?;
        python.command.env("EPOCHD_BIN", binary("epochd")?);
        python.run(&["-m", "pytest", "-qs", POOL_FAULTS]).await
    }
}
