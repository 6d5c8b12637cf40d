//! Runs the npm package's tests, which start their own clusters, gateways and databases.

use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::{binary, installed};
use epoch_tests::postgres::program;
use tokio::process::Command;

pub(crate) const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/epoch-typescript");

/// Runs the tests whose paths begin with `prefix`.
async fn suite(prefix: &str) -> Result<()> {
    let status = Command::new("node")
        .args(["scripts/test.js", prefix])
        .current_dir(PACKAGE)
        .env("EPOCHD_BIN", binary("epochd")?)
        .env("EPOCHCTL_BIN", binary("epochctl")?)
        .env("EPOCH_GATEWAY_BIN", binary("epoch-gateway")?)
        .env("EPOCHD_TEST_NODE_MODULES", installed("node/node_modules")?)
        .env("EPOCHD_TEST_POSTGRES_BIN", program(""))
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .status();
    let status = status.await.context("starting Node.js")?;
    ensure!(status.success(), "{prefix} ended with {status}");
    Ok(())
}

#[tokio::test]
async fn grants_are_kept_and_every_kind_of_loss_is_noticed() -> Result<()> {
    suite("test/core").await
}

#[tokio::test]
async fn the_packed_file_works_in_an_empty_folder() -> Result<()> {
    suite("test/packed").await
}

#[tokio::test]
async fn postgresql_refuses_late_writes_on_each_driver() -> Result<()> {
    suite("test/postgres").await
}

#[tokio::test]
async fn langgraph_checkpoints_are_fenced() -> Result<()> {
    suite("test/langgraph").await
}

#[tokio::test]
async fn requests_and_tool_calls_are_fenced_by_a_gateway() -> Result<()> {
    suite("test/gateway").await
}

#[tokio::test]
async fn users_tests_get_a_private_cluster() -> Result<()> {
    suite("test/testing").await
}
