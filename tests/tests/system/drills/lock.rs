//! This file tests that only one drill at a time runs on a cluster.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use epoch_core::SigningKey;
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{ProcessOutput, Subprocess, captured, run_long};
use epoch_tests::{eventually, token_hash};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::process::Command;

use super::running::drill;
use super::size;

/// Returns a cluster in which `ops` may use the scopes under `drill/`, and `team` only the scopes
/// under `team/`.
async fn closed_cluster() -> Result<Cluster> {
    let mut cluster = Cluster::start().await?;
    let mut client = cluster.leader_client().await?;
    for (principal, prefix) in [("ops", "drill/"), ("team", "team/")] {
        let token = format!("epochd_{principal}_secret");
        fs::write(cluster.path().join(principal), &token)?;
        let add = json!({"principal": principal, "label": "test", "hash": token_hash(&token)});
        client.post("/v1/tokens/add", &add).await?.ok()?;
        for (prefix, verbs) in [("", ["operate", "revoke"]), (prefix, ["acquire", "read"])] {
            let grant = json!({"principal": principal, "prefix": prefix, "verbs": verbs});
            client.post("/v1/permissions/grant", &grant).await?.ok()?;
            client = client.with_token(Some("epochd_ops_secret"));
        }
    }
    cluster.call_as("epochd_ops_secret");
    cluster.agreed().await?;
    Ok(cluster)
}

/// Builds a `node-restart` drill whose restart command restarts nothing, and only writes a line to
/// the file `asked`.
fn restart(cluster: &Cluster, principal: &str, prefix: &str) -> Result<(Command, PathBuf)> {
    let ask = format!("echo >> {}", asked(cluster).display());
    let arguments = ["node-restart", "--clients=1", "--restart-command", &ask];
    let (mut command, out) = drill(cluster, &arguments)?;
    command.args(["--prefix", prefix]);
    command.env("EPOCHCTL_TOKEN_FILE", cluster.path().join(principal));
    Ok((command, out))
}

fn asked(cluster: &Cluster) -> PathBuf {
    cluster.path().join("asked")
}

fn lines(file: &Path) -> usize {
    fs::read_to_string(file).unwrap_or_default().lines().count()
}

/// Starts a `node-restart` drill, and waits until it has run its command. The drill then waits for
/// a restart that never comes.
async fn begin(cluster: &Cluster, principal: &str, prefix: &str) -> Result<Subprocess> {
    let before = lines(&asked(cluster));
    let first = Subprocess::spawn(captured(&mut restart(cluster, principal, prefix)?.0))?;
    eventually!(lines(&asked(cluster)) > before);
    Ok(first)
}

async fn refused(cluster: &Cluster, principal: &str, prefix: &str) -> Result<ProcessOutput> {
    let (mut command, out) = restart(cluster, principal, prefix)?;
    let ran = run_long(&mut command).await?;
    ran.exits(3, &["changed nothing"])?;
    ensure!(!out.exists());
    Ok(ran)
}

/// Checks that `--holder` and `--pin` replace what a drill would find by itself.
async fn wrong_flags_are_refused(cluster: &Cluster) -> Result<()> {
    let mut pin = cluster.pin()?;
    pin.root = SigningKey::from_seed(&[1; 32])?.verifying_key().clone();
    for (flag, why) in [
        ("--holder=team".to_owned(), "only for holders named ops"),
        (format!("--pin={pin}"), "the pin is not this cluster's"),
    ] {
        let (mut command, _) = restart(cluster, "ops", "drill/")?;
        run_long(command.arg(flag)).await?.exits(1, &[why])?;
    }
    Ok(())
}

async fn revoke(cluster: &Cluster, scope: &str) -> Result<Value> {
    let client = cluster.leader_client().await?;
    let request = json!({"scope": scope});
    client.post("/v1/revoke", &request).await?.ok()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_second_drill_names_the_first_and_one_that_loses_its_lock_stops() -> Result<()> {
    let mut cluster = closed_cluster().await?;
    wrong_flags_are_refused(&cluster).await?;
    let firsts = [
        ("team", "team/", "team/lock"),
        ("ops", "drill/a/", "drill/lock"),
    ];
    let firsts = &firsts[..size(1, 2)?];
    for &(principal, prefix, lock) in firsts {
        let first = begin(&cluster, principal, prefix).await?;
        let (process, holder) = (
            format!("process {}", first.id()?),
            format!("as {principal}/drill"),
        );
        let parts = ["another drill runs: node-restart", &process, &holder];
        for (principal, prefix) in [("ops", "drill/b/"), ("team", "team/")] {
            refused(&cluster, principal, prefix)
                .await?
                .exits(3, &parts)?;
        }
        revoke(&cluster, lock).await?;
        let ended = first.output().await?;
        ended.exits(1, &["FAILED"])?;
        ensure!(ended.stdout.contains("keeps its lock"), "{ended:?}");
    }
    assert_eq!(lines(&asked(&cluster)), firsts.len());
    cluster.unharmed()
}

mod slow {
    use super::*;

    /// This test waits for two leases to expire.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_restart_that_was_cut_short_keeps_other_drills_out_until_a_revoke() -> Result<()> {
        let mut cluster = closed_cluster().await?;
        for signal in [Signal::KILL, Signal::INT] {
            let first = begin(&cluster, "ops", "drill/").await?;
            first.signal(signal)?;
            first.output().await?;
            let before = lines(&asked(&cluster));
            // Until its lease expires, the stopped drill counts as running.
            refused(&cluster, "ops", "drill/").await?;
            let (client, query) = (cluster.leader_client().await?, [("scope", "drill/lock")]);
            eventually!(client.get("/v1/scope", &query).await?.ok()?["delayed"] == true);
            let ran = refused(&cluster, "ops", "drill/").await?;
            ran.exits(3, &["cut short", "epochctl revoke drill/lock"])?;
            assert_eq!(lines(&asked(&cluster)), before);
            revoke(&cluster, "drill/lock").await?;
        }
        drop(begin(&cluster, "ops", "drill/").await?);
        cluster.unharmed()
    }
}
