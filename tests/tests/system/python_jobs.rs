//! Tests the Python package on Temporal, Celery and DBOS. It runs the package's `tests/jobs`, which
//! start their own servers.

use anyhow::Result;
use epoch_tests::binaries::{binary, installed};

use crate::python::{JOBS, Python};

async fn run_marked(marks: &str, mut python: Python) -> Result<()> {
    python
        .command
        .env("EPOCHD_BIN", binary("epochd")?)
        .env("EPOCH_GATEWAY_BIN", binary("epoch-gateway")?)
        .env("TEMPORAL_BIN", installed("temporal/bin/temporal")?);
    python
        .run(&["-m", "pytest", "-qs", "-m", marks, JOBS])
        .await
}

#[tokio::test]
#[ignore = "needs tools (python, postgres, temporal): run scripts/test all"]
async fn a_retry_replaces_a_stuck_temporal_activity() -> Result<()> {
    run_marked("not slow", Python::without_cluster()?).await
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (python, postgres, temporal, valkey): run scripts/test long"]
    async fn every_fault_leaves_one_effect_on_temporal_celery_and_dbos() -> Result<()> {
        let mut python = Python::without_cluster()?;
        let valkey = installed("valkey/bin/valkey-server")?;
        python.command.env("VALKEY_BIN", valkey);
        run_marked("slow", python).await
    }
}
