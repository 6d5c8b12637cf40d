//! Tests whole jobs, and grants that span steps, across languages and releases. Most of these tests
//! are in the Python package's `tests/workflows`, and start their own servers.

use std::env;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{GrantHandle, Step};
use epoch_guard::postgres::{PostgresGuard, Write};
use epoch_tests::binaries::{binary, installed};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::run;
use epoch_tests::postgres::Postgres;

use crate::python::{Python, WORKFLOWS};
use crate::typescript;

const NOTES: &str = "SET ROLE guard_owner;
    CREATE TABLE note (scope text, entry text);
    GRANT INSERT ON note TO app;
    SELECT epoch_guard.protect('note', '{scope}')";
const WRITERS_BY_EPOCH: &str = "SELECT string_agg(split_part(entry, ' ', 1), ' and ') FROM note
    GROUP BY split_part(entry, ' ', 2)::bigint ORDER BY split_part(entry, ' ', 2)::bigint";
const BEGIN_IN_PYTHON: &str = "
import epochd, os, pathlib, psycopg
db = psycopg.connect(os.environ['DATABASE_URL'])
with db, epochd.connect() as client, client.grant('notes/7', ttl='1h', barriers=[db]) as g:
    with g.transaction(db):
        db.execute('INSERT INTO note VALUES (%s, %s)', [g.scope, f'python {g.epoch}'])
    pathlib.Path(os.environ['HANDLE_FILE']).write_text(g.detach())
";

/// Runs the tests of `tests/workflows` that `selection` names, as pytest's node id.
async fn run_pytest(selection: &str) -> Result<()> {
    run_pytest_with(selection, &[]).await
}

async fn run_pytest_with(selection: &str, options: &[&str]) -> Result<()> {
    let mut python = Python::without_cluster()?;
    python
        .command
        .env("EPOCHD_BIN", binary("epochd")?)
        .env("EPOCH_GATEWAY_BIN", binary("epoch-gateway")?)
        .env("EPOCHD_TEST_NODE_MODULES", installed("node/node_modules")?)
        .env("TEMPORAL_BIN", installed("temporal/bin/temporal")?);
    let tests = format!("{WORKFLOWS}/{selection}");
    let arguments = [&["-m", "pytest", "-qs", tests.as_str()][..], options].concat();
    python.run(&arguments).await
}

async fn write_in_rust(cluster: &Cluster, url: &str, handle: &GrantHandle) -> Result<()> {
    let step = Step::new(2.try_into()?);
    let grant = cluster.library_client()?.resume_step(handle, step).await?;
    let certificate = grant.certificate();
    let write = Write {
        scope: grant.scope(),
        certificate: Some(&certificate),
        intent: None,
        expected_revision: None,
    };
    let mut connection = sqlx::PgPool::connect(url).await?.acquire().await?;
    PostgresGuard::default()
        .write(&mut *connection, &write, async |transaction| {
            sqlx::query("INSERT INTO note VALUES ($1, $2)")
                .bind(grant.scope().as_str())
                .bind(format!("rust {}", grant.epoch()))
                .execute(&mut **transaction)
                .await?;
            Ok::<_, sqlx::Error>(Vec::new())
        })
        .await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (python, node, postgres, temporal): run scripts/test all"]
async fn the_guides_jobs_lose_nothing() -> Result<()> {
    run_pytest("test_lists.py::test_no_update_is_lost_and_each_action_is_taken_once").await
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (python, node, postgres): run scripts/test long"]
    async fn a_grant_passes_from_python_to_typescript_and_rust_and_epochctl_releases_it()
    -> Result<()> {
        let cluster = Cluster::init_nodes(1, &[])?.started();
        let (mut cluster, postgres) = tokio::try_join!(cluster, Postgres::start())?;
        let chain = cluster.epochctl_ok(&["key", "bundle"]).await?;
        let pin = cluster.pin()?.to_string();
        postgres.guarded_database("steps", &pin, &chain).await?;
        postgres.sql("steps", NOTES).await?;
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("handle").display().to_string();
        let url = postgres.url("app", "steps");
        let variables = [
            ("EPOCHCTL_ENDPOINTS", &cluster.endpoints()),
            ("DATABASE_URL", &url),
            ("HANDLE_FILE", &file),
        ];

        let mut python = Python::without_cluster()?;
        python.command.envs(variables);
        python.run(&["-c", BEGIN_IN_PYTHON]).await?;
        let mut typescript = typescript::program(folder.path(), "resume").await?;
        run(typescript.envs(variables)).await?.exits(0, &[])?;
        let handle: GrantHandle = fs::read_to_string(&file)?.parse()?;
        write_in_rust(&cluster, &url, &handle).await?;

        let get = ["-o", "json", "get", "notes/7"];
        let state = cluster.epochctl(&get).await?.json()?;
        ensure!(state["holder"].is_string(), "a step has released: {state}");
        cluster.epochctl_ok(&["release", "--handle", &file]).await?;
        let state = cluster.epochctl(&get).await?.json()?;
        ensure!(state["holder"].is_null(), "the scope is held: {state}");
        let late = run(&mut typescript).await?;
        ensure!(late.stderr.contains("GrantLost"), "{}", late.stderr);

        let notes = postgres.sql("steps", WRITERS_BY_EPOCH).await?;
        ensure!(notes.trim() == "python\ntypescript\nrust", "{notes}");
        cluster.unharmed()
    }

    #[tokio::test]
    #[ignore = "needs tools (python, node, postgres, temporal): run scripts/test long"]
    async fn no_update_is_lost_with_two_python_workers() -> Result<()> {
        run_pytest("test_tallies.py::test_no_update_is_lost[two_python]").await
    }

    #[tokio::test]
    #[ignore = "needs tools (python, node, postgres, temporal): run scripts/test long"]
    async fn no_update_is_lost_with_two_typescript_workers() -> Result<()> {
        run_pytest("test_tallies.py::test_no_update_is_lost[two_typescript]").await
    }

    #[tokio::test]
    #[ignore = "needs tools (python, node, postgres, temporal): run scripts/test long"]
    async fn no_update_is_lost_with_a_worker_in_each_language() -> Result<()> {
        run_pytest("test_tallies.py::test_no_update_is_lost[one_of_each]").await
    }

    #[tokio::test]
    #[ignore = "needs tools (python, node, temporal): run scripts/test long"]
    async fn a_live_workflow_keeps_its_scope_through_waits_of_100_ttls() -> Result<()> {
        run_pytest_with("test_waits.py", &["-k", "100_ttls"]).await
    }

    #[tokio::test]
    #[ignore = "needs tools (python, node, temporal): run scripts/test long"]
    async fn a_live_workflow_outlasts_restarts_raised_time_outs_and_limits() -> Result<()> {
        run_pytest_with("test_waits.py", &["-k", "not 100_ttls"]).await
    }

    #[tokio::test]
    #[ignore = "needs tools (python, node, postgres, temporal): run scripts/test long"]
    async fn planted_bugs_break_the_journals_promises() -> Result<()> {
        run_pytest("test_tallies.py::test_a_planted_bug_is_found").await
    }

    #[tokio::test]
    #[ignore = "needs tools (python, node, postgres, temporal): run scripts/test long"]
    async fn planted_bugs_make_the_guides_jobs_lose_work() -> Result<()> {
        run_pytest("test_lists.py::test_a_planted_bug_is_found").await
    }

    #[tokio::test]
    #[ignore = "needs tools (python, uv, node, postgres, temporal, last-wheel): run scripts/test long"]
    async fn the_last_release_shares_retries_but_no_steps() -> Result<()> {
        let advice = "EPOCHD_LAST_WHEEL is not set: run scripts/test long";
        env::var_os("EPOCHD_LAST_WHEEL").context(advice)?;
        run_pytest("test_last_release.py").await
    }
}
