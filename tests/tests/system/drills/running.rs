//! Drills on a cluster that is in use.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::command_line::{Subprocess, epochctl, run_long};
use epoch_tests::{eventually, grants};
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::sleep;

pub(super) fn drill(cluster: &Cluster, arguments: &[&str]) -> Result<(Command, PathBuf)> {
    let out = cluster.path().join(uuid::Uuid::new_v4().to_string());
    let mut command = epochctl(&cluster.endpoints(), ["drill", "run", "--cluster"])?;
    command.arg("--accept-disruption");
    command.arg("--out").arg(&out).args(arguments);
    Ok((command, out))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn with_a_node_down_a_drill_says_so_and_changes_nothing() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [leader, down, _] = cluster.roles().await?;
    cluster.kill(down)?;
    eventually!(
        cluster
            .epochctl_ok(&["member", "list"])
            .await?
            .contains("unheard")
    );
    let restarted = cluster.path().join("restarted");
    let touch = format!("touch {}", restarted.display());
    for name in ["all", "node-restart", "queue-storm"] {
        let (mut command, out) = drill(&cluster, &[name, "--restart-command", &touch])?;
        let parts = ["changed nothing", &format!("node {down} ("), "is down"];
        run_long(&mut command).await?.exits(6, &parts)?;
        ensure!(!out.exists() && !restarted.exists());
    }
    assert_eq!(cluster.leader().await?, leader);
    assert_eq!(cluster.metric(leader, "epochd_sessions").await?, 0);
    assert_eq!(cluster.metric(leader, "epochd_grants_total").await?, 0);
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_interrupted_storm_closes_its_sessions_and_a_wrong_restart_is_named() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let leader = cluster.leader().await?;
    let (mut command, _) = drill(&cluster, &["queue-storm"])?;
    let storm = Subprocess::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    eventually!(cluster.metric(leader, "epochd_sessions").await? > 200);
    // Send two signals in a row, as the program `timeout` does.
    storm.signal(Signal::TERM)?;
    storm.signal(Signal::HUP)?;
    let ended = storm.output().await?;
    ended.exits(1, &["INCOMPLETE", "error: interrupted"])?;
    eventually!(cluster.metric(leader, "epochd_sessions").await? == 0);

    let asked = cluster.path().join("asked");
    let ask = format!("echo $DRILL_NODE >> {}", asked.display());
    let (mut command, _) = drill(&cluster, &["node-restart", "--restart-command", &ask])?;
    let running = tokio::spawn(async move { run_long(&mut command).await });
    eventually!(fs::read_to_string(&asked)?.ends_with('\n'));
    let wrong = cluster.all_but(fs::read_to_string(&asked)?.trim().parse()?)[0];
    cluster.terminate(wrong).await?;
    cluster.start_node(wrong)?;
    let ran = running.await??;
    ensure!(
        ran.code == Some(1)
            && ran
                .stdout
                .contains(&format!("the nodes [{wrong}] have restarted")),
        "{ran:?}"
    );
    assert_eq!(fs::read_to_string(&asked)?.lines().count(), 1);
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_drills_gateway_gets_its_credentials_and_not_the_hosts_ledger() -> Result<()> {
    let mut cluster = Cluster::init_with_certificates()?.started().await?;
    let hosts_ledger = cluster.path().join("ledger.db");
    let (mut command, _) = drill(&cluster, &["late-writer-gateway"])?;
    command.arg("--ca").arg(cluster.client_ca());
    command.env("EPOCH_LEDGER", &hosts_ledger);
    run_long(&mut command).await?.exits(0, &[])?;
    ensure!(!hosts_ledger.exists());

    command.env("EPOCH_GATEWAY_BIN", cluster.path().join("missing"));
    let ran = run_long(&mut command).await?;
    ran.exits(2, &["epoch-gateway was not found"])?;
    cluster.unharmed()
}

/// Runs a short drill, which must pass, and returns what it prints.
async fn printed(cluster: &Cluster, more: &[&str]) -> Result<String> {
    let (mut command, out) = drill(cluster, &["late-writer-sqlite", "--clients=2"])?;
    let ran = run_long(command.args(more)).await?;
    ran.exits(0, &[])?;
    ensure!(fs::read_to_string(out.join("report.html"))?.contains("was not checked"));
    Ok(ran.stdout)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn nodes_are_restarted_one_at_a_time_and_other_scopes_are_left_alone() -> Result<()> {
        let mut cluster = Cluster::start().await?;
        let others = grants::take(&cluster.leader_client().await?, "theirs", 3).await?;
        // The restart command only records the request, and returns at once. This test then restarts
        // the node.
        let asked = cluster.path().join("asked");
        let ask = format!("echo $DRILL_NODE $DRILL_HOST >> {}", asked.display());
        let (mut command, _) = drill(
            &cluster,
            &["node-restart", "--restart-command", &ask, "-o", "json"],
        )?;
        let running = tokio::spawn(async move { run_long(&mut command).await });
        let mut restarted = Vec::new();
        for count in 1..=3 {
            eventually!(fs::read_to_string(&asked)?.matches('\n').count() == count);
            let lines = fs::read_to_string(&asked)?;
            let last = lines
                .lines()
                .last()
                .and_then(|it| it.strip_suffix(" 127.0.0.1"));
            let id = last.unwrap_or_default().parse()?;
            for id in cluster.ids() {
                cluster
                    .client(id)?
                    .without_retries()
                    .get("/readyz", &[])
                    .await?
                    .ok_text()?;
            }
            if count == 1 {
                // A node that only falls behind has not restarted, so the drill must not go on. The
                // test sleeps, because the absence of a next step cannot be awaited.
                cluster.pause(id)?;
                sleep(Duration::from_millis(1_500)).await;
                cluster.resume(id)?;
                sleep(Duration::from_secs(4)).await;
                assert_eq!(fs::read_to_string(&asked)?, lines);
            }
            cluster.terminate(id).await?;
            cluster.start_node(id)?;
            restarted.push(id);
        }
        let ran = running.await??;
        ran.exits(0, &[])?;
        ensure!(number(&ran.json()?["drills"][0]["figures"], "grants")? > 0);
        assert_eq!(ran.json()?["drills"][0]["history"]["nodes"], 3);
        restarted.sort_unstable();
        assert_eq!(restarted, cluster.ids());
        assert_eq!(
            grants::held(&cluster.leader_client().await?, "").await?,
            others
        );

        // A command that fails ends the run at the first node, and says why.
        let fails = format!(
            "echo x >> {}; echo no such unit >&2; exit 5",
            asked.display()
        );
        let (mut command, out) = drill(
            &cluster,
            &["node-restart,queue-storm", "--restart-command", &fails],
        )?;
        let ran = run_long(&mut command).await?;
        ran.exits(1, &["no further drill"])?;
        ensure!(ran.stdout.contains("no such unit"), "{ran:?}");
        ensure!(!out.join("queue-storm.jsonl").exists());
        assert_eq!(fs::read_to_string(&asked)?.lines().count(), 4);
        assert_eq!(
            grants::held(&cluster.leader_client().await?, "").await?,
            others
        );
        cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_drill_says_whose_history_it_could_not_check() -> Result<()> {
        let mut cluster = Cluster::init()?.started().await?;
        let [leader, follower, _] = cluster.roles().await?;
        let endpoint = &cluster.addresses(follower)?[0];
        let text = printed(&cluster, &["--endpoints", endpoint]).await?;
        let unread = format!("node {leader} was not checked: no endpoint");
        ensure!(text.contains("on 1 node") && text.contains(&unread), text);
        cluster.unharmed()
    }
}
