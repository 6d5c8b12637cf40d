//! These tests cause the runbook's incidents, apply its remedies, and check that each remedy cures.
//! `manual/rehearsal.sh` has the remedies that the page prints as blocks of commands. A remedy that
//! needs another subject's harness is tested there, as in `forming/lost.rs`, `health/warnings.rs`
//! and `gateway/remedies.rs`.

mod clocks;
mod disks;
mod guards;
mod keys;
mod limits;
mod resources;
mod starts;

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, array, text};
use epoch_tests::grants::JsonGrant;
use epoch_tests::shell::Shell;
use epoch_tests::{eventually, wait};
use serde_json::Value;

/// Waits until a node's status has a finding of this kind, and returns the finding.
async fn finding(cluster: &Cluster, node: u64, kind: &str) -> Result<Value> {
    wait::until(&format!("node {node} reports {kind}"), async || {
        let status = cluster.client(node)?.without_retries().cluster().await?;
        let mut findings = array(&status["health"], "findings")?.iter();
        let found = findings.find(|finding| finding["kind"] == kind);
        found.cloned().with_context(|| status["health"].to_string())
    })
    .await
}

/// Waits until the cluster is healthy, and tolerates as many failures as its size allows.
async fn becomes_healthy(shell: &Shell) -> Result<()> {
    let tolerated = (shell.cluster.ids().len() - 1) / 2;
    wait::until("the cluster is healthy", async || {
        let health = shell.json("status").await?["health"].take();
        let is_cured = health["verdict"] == "healthy" && health["tolerated_failures"] == tolerated;
        ensure!(is_cured, "{health}");
        Ok(())
    })
    .await
}

/// Waits until a new scope is granted. Each try takes another scope, because a try that fails may
/// leave its scope held.
async fn new_grant(shell: &Shell) -> Result<JsonGrant> {
    let client = shell.http()?;
    wait::until("a scope is granted", async || {
        JsonGrant::acquire(&client, &format!("new/{}", uuid::Uuid::new_v4())).await
    })
    .await
}

/// Whether a resource that has only the pin, and fetches the bundles now, accepts the certificate.
async fn verifies(shell: &Shell, certificate: &str) -> Result<bool> {
    let verify = format!("verify {certificate} --pin {}", shell.cluster.pin()?);
    let output = shell.run(verify).await?;
    if output.code != Some(0) {
        output.exits(1, &["CERTIFICATE_INVALID"])?;
    }
    Ok(output.code == Some(0))
}

/// Runs a command, and stores its output in a file of the cluster's folder.
async fn save(shell: &Shell, line: &str, file: &str) -> Result<()> {
    let output = shell.table(line).await?;
    Ok(fs::write(shell.cluster.path().join(file), output)?)
}

/// Returns the rows of `key list` that have this state.
async fn keys_in(shell: &Shell, state: &str) -> Result<Vec<Value>> {
    let mut keys = array(&shell.json("key list").await?, "keys")?.clone();
    keys.retain(|key| key["state"] == state);
    Ok(keys)
}

/// Rotates the key of a cluster's only node, and retires the old key.
async fn replace_the_key(shell: &Shell) -> Result<()> {
    let old = keys_in(shell, "signing").await?;
    shell.json("key rotate").await?;
    eventually!(keys_in(shell, "verifying").await?.len() == 1);
    let kid = text(old.first().context("no key signs")?, "kid")?;
    shell.json(["key", "retire", "--", kid]).await.map(drop)
}
