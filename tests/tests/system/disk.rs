//! This file tests missing, damaged and full disks. A node is either repaired from a peer, or it
//! stops and says why.

use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::cluster::{Cluster, array, number};
use epoch_tests::command_line::{epochd, run};
use epoch_tests::grants::{held, take};
use epoch_tests::{eventually, folder};

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_repair_a_lagging_node_and_one_that_has_lost_its_states() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [leader, lagging, _] = cluster.roles().await?;
    cluster.kill(lagging)?;
    let taken = take(cluster.client(leader)?, "kept", 20).await?;
    let missed = cluster.applied(leader).await?;
    cluster.purge_log(leader).await?;

    // The leader finds its newest snapshot damaged, and sends a new one.
    let snapshots = folder::files(&cluster.folder(leader).join("snapshots"))?;
    let newest = snapshots.last().context("no snapshot")?;
    let mut bytes = fs::read(newest)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(newest, bytes)?;
    cluster.start_all().await?;
    cluster.agreed().await?;
    ensure!(cluster.log_count(leader, "the newest snapshot has gone bad: making another")? > 0);
    eventually!(number(&cluster.log_line(lagging, "snapshot installed")?, "index")? > missed);
    let transfer = ["leader", "transfer", &lagging.to_string()];
    eventually!(cluster.epochctl(&transfer).await?.code == Some(0));
    assert_eq!(held(cluster.client(lagging)?, "").await?, taken);

    // The old leader's log is purged. So without its snapshots and its checkpoint, it has to fetch
    // a peer's snapshot.
    cluster.terminate(leader).await?;
    for states in ["snapshots", "checkpoint"] {
        fs::remove_dir_all(cluster.folder(leader).join(states))?;
    }
    ensure!(cluster.inspect(leader, &[]).is_err(), "no damage was found");
    cluster.start_all().await?;
    ensure!(cluster.log_count(leader, "snapshot fetched")? > 0);
    cluster.stop_and_compare().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_its_log_does_not_start_and_a_wiped_one_harms_no_leader() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [leader, wiped, _] = cluster.roles().await?;
    take(cluster.client(leader)?, "before", 20).await?;
    cluster.agreed().await?;
    cluster.kill(wiped)?;
    let (folder, old) = (cluster.folder(wiped), cluster.path().join("old"));
    fs::remove_dir_all(folder.join("log"))?;
    ensure!(cluster.inspect(wiped, &[]).is_err(), "no damage was found");
    cluster.start_fails(wiped, 1).await?;

    fs::rename(&folder, &old)?;
    fs::create_dir(&folder)?;
    for kept in ["seed.json", "tls"] {
        fs::rename(old.join(kept), folder.join(kept))?;
    }
    cluster.start_node(wiped)?;
    eventually!(cluster.log_line(leader, "a peer has lost")?["peer"] == wiped);
    let advice = &cluster.log_line(leader, "a peer has lost")?["advice"];
    assert_eq!(advice, epochd_store::HOW_TO_REPLACE);
    take(cluster.client(leader)?, "after", 20).await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_size_limit_stops_the_node_and_is_named() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?;
    let mut limited = tokio::process::Command::new("sh");
    limited.args(["-c", "ulimit -f 8 && exec \"$0\" serve --data-dir \"$1\""]);
    let ran = run(limited.arg(binary("epochd")?).arg(cluster.folder(1))).await?;
    ensure!(matches!(ran.code, Some(1 | 70)), "{ran:?}");
    ensure!(ran.stderr.contains("File too large"), "{ran:?}");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_although_its_stderr_cannot_be_written() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?;
    let full = || File::options().write(true).open("/dev/full");
    let serve = |id| {
        let mut serve = epochd(["serve", "--data-dir"])?;
        serve
            .arg(cluster.folder(id))
            .stdout(full()?)
            .stderr(full()?);
        anyhow::Ok(serve.kill_on_drop(true).spawn()?)
    };
    let mut node = serve(1)?;
    take(
        cluster.client(cluster.leader_among(&[1]).await?)?,
        "kept",
        5,
    )
    .await?;
    ensure!(node.try_wait()?.is_none(), "it has exited");
    node.kill().await?;
    // Node 2 has no folder. The exit code reports the failure although the message cannot be
    // written.
    assert_eq!(serve(2)?.wait().await?.code(), Some(1));
    cluster.unharmed()
}

/// Makes a node's flushes slower from its next start. The returned file holds the added delay in
/// milliseconds.
async fn preload_slow_sync(cluster: &mut Cluster, node: u64) -> Result<PathBuf> {
    let (shim, delay) = (cluster.path().join("shim.so"), cluster.path().join("delay"));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/shims/slow_sync.c");
    let mut cc = tokio::process::Command::new("cc");
    let built = run(cc
        .args(["-shared", "-fPIC", source, "-ldl", "-o"])
        .arg(&shim))
    .await?;
    ensure!(built.code == Some(0), "{built:?}");
    cluster.set_environment(node, "LD_PRELOAD", &shim)?;
    cluster.set_environment(node, "SLOW_SYNC_FILE", &delay)?;
    Ok(delay)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_hangs_at_the_end_of_a_snapshot_is_reported() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [leader, hung, other] = cluster.roles().await?;
    cluster.kill(hung)?;
    take(cluster.client(leader)?, "kept", 20).await?;
    cluster.purge_log(leader).await?;
    let delay = preload_slow_sync(&mut cluster, hung).await?;
    fs::write(delay, "3600000")?;
    let snapshots = cluster.folder(hung).join("snapshots");
    cluster.set_environment(hung, "SLOW_SYNC_ONLY", snapshots)?;
    cluster.start_node(hung)?;
    eventually!(cluster.log_count(hung, "snapshot received")? > 0);

    let finds = async |cluster: &Cluster, node, kind: &str| {
        let status = cluster.client(node)?.cluster().await?;
        let findings = array(&status["health"], "findings")?;
        anyhow::Ok(findings.iter().any(|finding| finding["kind"] == kind))
    };
    eventually!(finds(&cluster, hung, "disk_slow").await?);
    eventually!(finds(&cluster, leader, "disk_slow").await?);
    eventually!(finds(&cluster, leader, "node_stalled").await?);
    cluster.kill(other)?;
    let client = cluster.client(leader)?;
    eventually!(client.cluster().await?["health"]["verdict"] == "unavailable");
    assert_eq!(cluster.log_count(hung, "snapshot installed")?, 0);
    cluster.kill(hung)?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_ends_a_node_whose_disk_hangs() -> Result<()> {
    let mut cluster = Cluster::init()?;
    let delay = preload_slow_sync(&mut cluster, 3).await?;
    cluster.start_all().await?;
    fs::write(&delay, "3600000")?;
    // After node 2 restarts, node 3 tries to store its peer's new process id, and hangs in the
    // flush.
    cluster.kill(2)?;
    cluster.start_node(2)?;
    eventually!(cluster.folder(3).join("peers.json.tmp").exists());
    assert_eq!(cluster.terminate(3).await?.code(), Some(0));
    cluster.unharmed()
}
