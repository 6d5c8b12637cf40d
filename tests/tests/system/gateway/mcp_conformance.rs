//! Runs the official MCP conformance suite against one server, both with and without the gateway.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::installed;
use epoch_tests::cluster::text;
use epoch_tests::command_line::{Subprocess, run_long};
use epoch_tests::wait;
use serde_json::Value;
use tokio::process::Command;

use super::answer::Call as _;
use super::site::Site;

const SERVER: &str = include_str!("../../../interop/mcp_server.mjs");
/// The number of tool calls that succeed. The suite calls each of the server's 13 `test_…` tools
/// once, and only `test_error_handling` fails.
const DONE_CALLS: u64 = 12;

fn node(site: &Site, script: &str) -> Command {
    let mut node = Command::new("node");
    node.arg(script).current_dir(site.cluster.path());
    node
}

/// Runs all scenarios, including the pending ones. No scenario may fail. Returns the checks that
/// have passed.
async fn passed_checks(site: &Site, url: &str, folder: &str) -> Result<BTreeSet<String>> {
    let mut suite = node(site, "node_modules/.bin/conformance");
    suite.args(["server", "--suite", "all", "--url", url, "-o", folder]);
    let output = run_long(&mut suite).await?;
    ensure!(
        output.code == Some(0),
        "{folder}: {}{}",
        output.stdout,
        output.stderr
    );
    let mut passed = BTreeSet::new();
    for scenario in site.path(folder).read_dir()? {
        let checks = fs::read(scenario?.path().join("checks.json"))?;
        for check in serde_json::from_slice::<Vec<Value>>(&checks)? {
            if check["status"] == "SUCCESS" {
                passed.insert(text(&check, "id")?.to_owned());
            }
        }
    }
    Ok(passed)
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (mcp-conformance): run scripts/test long"]
    async fn the_same_checks_pass_through_the_gateway_as_without_it() -> Result<()> {
        let mut site = Site::sqlite().await?;
        // Node.js looks for packages beside the script.
        symlink(
            installed("mcp-conformance/node_modules")?,
            site.path("node_modules"),
        )?;
        site.put("server.mjs", SERVER)?;
        let mut server = Subprocess::spawn(node(&site, "server.mjs").stdout(Stdio::piped()))?;
        let url = wait::bounded("the server listens", server.lines()?.next_line()).await??;
        let url = url.context("the server has exited")?;
        let direct = passed_checks(&site, &url, "direct").await?;
        ensure!(direct.len() >= 40, "only these were checked: {direct:?}");

        let grant = site.grant("jobs/1").await?;
        site.put("certificate", &grant.certificate)?;
        let flags =
            "--mcp --listen 127.0.0.1:0 --scope-prefix jobs/ --certificate-file certificate";
        let gateway = site
            .ready(site.command(format!("{flags} --upstream {url}"))?)
            .await?;
        let fenced = passed_checks(&site, &gateway.url("mcp"), "fenced").await?;
        assert_eq!(fenced, direct);

        // Some scenarios would mistake a refusal's text for the tool's result. So also count the
        // calls that were done.
        let receipt = gateway.barrier(&grant).answer().await?.json();
        assert_eq!(receipt["revision"], DONE_CALLS, "{receipt}");
        assert_eq!(site.list("doubts --all").await?.len(), 0);
        println!("{} checks pass both ways", direct.len());
        site.unharmed()
    }
}
