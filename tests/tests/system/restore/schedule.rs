//! This file tests backups that the nodes write by themselves.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, array};
use epoch_tests::grants::take;
use epoch_tests::{eventually, folder};
use epochd_store::snapshot::Backup;

const AGE: &str = "epochd_backup_age_seconds";
const FAILED: &str = "epochd_backups_failed_total";

/// Sets a node's backup schedule, which takes effect at the node's next start.
fn schedule(cluster: &mut Cluster, id: u64, dir: &Path, interval: &str) -> Result<()> {
    cluster.set_environment(id, "EPOCHD_BACKUP_DIR", dir)?;
    cluster.set_environment(id, "EPOCHD_BACKUP_INTERVAL", interval)?;
    cluster.set_environment(id, "EPOCHD_BACKUP_KEEP", "2")
}

/// The backups in `dir`, oldest first.
fn backups(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = folder::files(dir)?;
    files.retain(|file| file.extension().is_some_and(|it| it == "backup"));
    Ok(files)
}

fn grants_in_newest(dir: &Path) -> Result<usize> {
    let newest = backups(dir)?.pop().context("no backup")?;
    Ok(Backup::named(&newest)?.state.counts().grants)
}

/// What a node's status says about overdue backups, if anything.
async fn overdue(cluster: &Cluster, id: u64) -> Result<Option<String>> {
    let status = cluster.client(id)?.cluster().await?;
    let mut findings = array(&status["health"], "findings")?.iter();
    let found = findings.find(|finding| finding["kind"] == "backup_too_old");
    Ok(found.map(|finding| finding["problem"].to_string()))
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_share_a_folder_outlast_its_failure_and_write_nothing_stale() -> Result<()> {
    // The cluster has permissions, to show that scheduled backups need no credential.
    let mut cluster = Cluster::init_as(&["--operator", "ops"])?;
    let token = fs::read_to_string(cluster.path().join("operator.token"))?;
    cluster.call_as(token.trim());
    let mount = cluster.path().join("mount");
    let dir = &mount.join("backups");
    fs::write(&mount, "no folder can be made here")?;
    for id in [2, 3] {
        schedule(&mut cluster, id, dir, "1s")?;
    }
    cluster.start_all().await?;
    let to_first = serde_json::json!({"node": 1});
    let leader = cluster.leader_client().await?;
    leader.transfer_leader(&to_first).await?;
    eventually!(cluster.metric(2, FAILED).await? > 0);
    ensure!(cluster.metric(2, AGE).await? > 86_400);
    cluster.all_ready().await?;
    eventually!(
        overdue(&cluster, 1)
            .await?
            .is_some_and(|problem| problem.contains("node 2 (there is none)"))
    );

    fs::remove_file(&mount)?;
    eventually!(!backups(dir)?.is_empty());
    let first = backups(dir)?.remove(0);
    eventually!(!first.exists() && backups(dir)?.len() == 2);
    eventually!(cluster.metric(2, AGE).await? < 60 && cluster.metric(3, AGE).await? < 60);
    eventually!(overdue(&cluster, 1).await?.is_none());

    cluster.kill(1)?;
    cluster.kill(2)?;
    eventually!(cluster.metric(3, AGE).await? >= 3);
    // No backup has failed, so the node first waits for its cluster, as it does after a start.
    assert_eq!(overdue(&cluster, 3).await?, None);
    ensure!(backups(dir)?.len() >= 2);
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_keeps_the_schedule_and_a_restore_begins_its_own() -> Result<()> {
    let mut first = Cluster::init_nodes(1, &[])?.started().await?;
    take(first.client(1)?, "kept", 3).await?;
    let dir = &first.path().join("backups");
    schedule(&mut first, 1, dir, "366d")?;
    for _start in 0..2 {
        first.terminate(1).await?;
        first.start_all().await?;
        eventually!((1..86_400).contains(&first.metric(1, AGE).await?));
    }
    assert_eq!(first.log_count(1, "backup written")?, 1);
    assert_eq!(grants_in_newest(dir)?, 3);

    let old = backups(dir)?.remove(0);
    let mut second = first.restored(&old, 0)?;
    schedule(&mut second, 1, dir, "366d")?;
    second.set_environment(1, "EPOCHD_BACKUP_KEEP", "1")?;
    second.start_all().await?;
    assert_eq!(overdue(&second, 1).await?, None);
    eventually!(second.log_count(1, "backup written")? == 1);
    second.terminate(1).await?;
    ensure!(old.exists() && backups(dir)?.len() == 2);
    second.unharmed()?;
    first.unharmed()
}
