//! Runs the npm package's tests, which start their own clusters, gateways and databases.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::{binary, installed};
use epoch_tests::command_line::run;
use epoch_tests::folder;
use tokio::process::Command;

pub(crate) const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/epoch-typescript");

/// Runs the tests whose paths begin with a word of `prefixes`, with further environment variables.
pub(crate) async fn run_tests(prefixes: &str, variables: &[(&str, &str)]) -> Result<()> {
    let status = Command::new("node")
        .arg("scripts/test.js")
        .args(prefixes.split(' '))
        .current_dir(PACKAGE)
        .env("EPOCHD_BIN", binary("epochd")?)
        .env("EPOCHCTL_BIN", binary("epochctl")?)
        .env("EPOCH_GATEWAY_BIN", binary("epoch-gateway")?)
        .env("EPOCHD_TEST_NODE_MODULES", installed("node/node_modules")?)
        .env("LAUNCH_POSTGRES_BIN", binary("launch-postgres")?)
        .envs(variables.iter().copied())
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .status();
    let status = status.await.context("starting Node.js")?;
    ensure!(status.success(), "{prefixes} ended with {status}");
    Ok(())
}

/// Returns a command for a program of the npm package's `test/languages`, compiled into `folder`.
pub(crate) async fn program(folder: &Path, name: &str) -> Result<Command> {
    let mut lay_out = Command::new("node");
    lay_out
        .arg(format!("{PACKAGE}/scripts/lay-out.js"))
        .arg(folder)
        .env("EPOCHD_TEST_NODE_MODULES", installed("node/node_modules")?);
    run(&mut lay_out).await?.exits(0, &[])?;
    let mut program = Command::new("node");
    program.arg(folder.join(format!("test/languages/{name}.js")));
    Ok(program)
}

macro_rules! suites {
    ($($(#[$attribute:meta])* $test:ident: $prefix:literal;)*) => {
        pub(super) const SUITES: &[&str] = &[$($prefix,)*];

        $(#[tokio::test]
        $(#[$attribute])*
        async fn $test() -> Result<()> {
            run_tests($prefix, &[]).await
        })*
    };
}

suites! {
    #[ignore = "needs tools (shell, node, postgres, pgbouncer): run scripts/test all"]
    grants_are_kept_and_every_kind_of_loss_is_noticed: "test/core";
    #[ignore = "needs tools (shell, node, postgres, pgbouncer): run scripts/test all"]
    postgresql_refuses_late_writes_on_each_driver:
        "test/postgres/attempts test/postgres/blocks test/postgres/drivers test/postgres/guard";
    #[ignore = "needs tools (shell, node, postgres, pgbouncer): run scripts/test all"]
    langgraph_checkpoints_are_fenced: "test/langgraph";
    #[ignore = "needs tools (shell, node, postgres, pgbouncer): run scripts/test all"]
    requests_and_tool_calls_are_fenced_by_a_gateway: "test/gateway";
    #[ignore = "needs tools (shell, node, postgres, pgbouncer): run scripts/test all"]
    users_tests_get_a_private_cluster: "test/testing";
    #[ignore = "needs tools (node): run scripts/test all"]
    a_resource_verifies_as_epoch_core_does:
        "test/verifier/example test/verifier/resource test/verifier/vectors";
    #[ignore = "needs tools (node, postgres, temporal, valkey): run scripts/test all"]
    jobs_retries_replace_stuck_attempts: "test/jobs/quick";
}

#[test]
fn every_test_file_is_in_a_suite() -> Result<()> {
    let files = folder::files(&Path::new(PACKAGE).join("test"))?;
    ensure!(!files.is_empty(), "{PACKAGE} has no tests");
    for file in files {
        let path = file.strip_prefix(PACKAGE)?.to_string_lossy();
        let suites = [SUITES, slow::SUITES, &crate::endurance::SUITES].concat();
        let is_run = suites
            .iter()
            .flat_map(|suite| suite.split(' '))
            .any(|prefix| path.starts_with(prefix));
        ensure!(is_run || !path.ends_with(".test.ts"), "no suite has {path}");
    }
    Ok(())
}

mod slow {
    use super::*;

    suites! {
        #[ignore = "needs tools (shell, node, postgres, pgbouncer): run scripts/test long"]
        the_packed_file_works_in_an_empty_folder: "test/packed";
        #[ignore = "needs tools (shell, node, postgres, pgbouncer): run scripts/test long"]
        paused_workers_are_refused_by_postgresql: "test/postgres/story";
        #[ignore = "needs tools (node, postgres, temporal, valkey): run scripts/test long"]
        jobs_are_fenced_in_every_kind_of_redelivery: "test/jobs/slow";
        #[ignore = "needs tools (node): run scripts/test long"]
        a_verifier_follows_rotations_and_restores: "test/verifier/slow";
    }
}
