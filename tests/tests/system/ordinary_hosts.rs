//! Tests on ordinary hosts: with Debian's line `127.0.1.1 hostname`, with a silent first name
//! server, or with new addresses.
//!
//! The scripts in `ordinary_hosts/` build such hosts in namespaces, which have no route out.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::{binary, installed, last_release};
use tokio::process::Command;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/ordinary_hosts");

/// Runs a script on clusters whose folders the program `maker` has made.
async fn run_script(name: &str, maker: PathBuf) -> Result<()> {
    let folder = tempfile::tempdir()?;
    crate::python::lay_out(&folder.path().join("epochd"))?;
    let status = Command::new("unshare")
        .args(["--map-root-user", "--mount", "--net", "--pid", "--cgroup"])
        .args(["--mount-proc", "--kill-child", "bash"])
        .arg(format!("{SCRIPTS}/{name}.sh"))
        .current_dir(&folder)
        .env("MAKER_BIN", maker)
        .env("EPOCHD_BIN", binary("epochd")?)
        .env("EPOCHCTL_BIN", binary("epochctl")?)
        .env("EPOCH_GATEWAY_BIN", binary("epoch-gateway")?)
        .env("EPOCHD_TEST_NODE_MODULES", installed("node/node_modules")?)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .status();
    let status = status.await.context("starting unshare")?;
    ensure!(status.success(), "{name}.sh ended with {status}");
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node): run scripts/test long"]
    async fn nodes_whose_names_mean_loopback_meet_and_expose_nothing_else() -> Result<()> {
        run_script("loopback_name", binary("epochd")?).await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node): run scripts/test long"]
    async fn every_program_connects_past_a_silent_name_server() -> Result<()> {
        run_script("silent_name_server", binary("epochd")?).await
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, python, node): run scripts/test long"]
    async fn one_node_grows_to_three_hosts_which_are_then_renumbered() -> Result<()> {
        run_script("renumbering", binary("epochd")?).await
    }
}

mod optimised {
    use super::*;

    #[tokio::test]
    #[ignore = "needs release builds and tools (shell, python, node, last-release): run scripts/test long"]
    async fn the_last_releases_clusters_serve_on_such_hosts() -> Result<()> {
        run_script("loopback_name", last_release()?).await?;
        run_script("silent_name_server", last_release()?).await
    }

    #[tokio::test]
    #[ignore = "needs release builds and tools (shell, python, node, last-release): run scripts/test long"]
    async fn the_last_releases_node_grows_and_is_renumbered() -> Result<()> {
        run_script("renumbering", last_release()?).await
    }
}
