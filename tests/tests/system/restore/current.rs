//! This file tests that an isolated node answers with current data or with an error, never with its
//! own stale data.

use std::io::Cursor;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::command_line::run_epochctl;
use epoch_tests::grants::take;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::scale;
use epochd_store::snapshot::Backup;

/// Returns the number of grants in a backup that is fetched with a single call.
async fn grants_in_backup(endpoints: &str) -> Result<usize> {
    let (mut parts, mut bytes) = (scale::client(endpoints)?.backup().await?, Vec::new());
    while let Some(part) = parts.next().await? {
        bytes.extend(part.data);
    }
    Ok(Backup::read(Cursor::new(bytes))?.state.counts().grants)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_all_that_was_acknowledged_though_its_first_node_is_cut_off() -> Result<()> {
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install_between(&mut cluster)?;
    cluster.start_all().await?;
    let [cut, one, other] = cluster.roles().await?;

    // A backup from a follower must include this grant, although the follower learns of the commit
    // later than the caller does.
    take(cluster.client(cut)?, "before", 1).await?;
    assert_eq!(grants_in_backup(cluster.client(one)?.url()).await?, 1);

    proxies.pass_to(cut, Pass::Nothing)?;
    for peer in [one, other] {
        proxies.pass_between(&cluster, cut, peer, Pass::Nothing)?;
    }
    let node = cluster.client(cut)?.without_retries();
    let is_refused = async |path| anyhow::Ok(node.get(path, &[]).await?.status == 503);
    // The node that is cut off still believes that it is the leader.
    let (backup, audit) = tokio::try_join!(is_refused("/v1/backup"), is_refused("/v1/audit"))?;
    ensure!(backup && audit);
    let leader = cluster.client(cluster.leader_among(&[one, other]).await?)?;
    take(leader, "after", 50).await?;
    ensure!(is_refused("/v1/backup").await? && is_refused("/v1/audit").await?);
    node.get("/v1/audit", &[("denials", "true")]).await?.ok()?;

    let cut_first = format!("{},{}", node.url(), cluster.endpoints());
    assert_eq!(grants_in_backup(&cut_first).await?, 51);
    let file = cluster.path().join("backup");
    let save = ["-o", "json", "backup", "save", &file.to_string_lossy()];
    let alone = run_epochctl(node.url(), &[&save[..], &["--deadline", "3s"]].concat()).await?;
    alone.exits(6, &["--stale"])?;
    ensure!(!file.exists());
    for (endpoints, grants) in [(node.url(), 1), (&cut_first, 51)] {
        let stale = run_epochctl(endpoints, &[&save[..], &["--stale"]].concat()).await?;
        stale.exits(0, &["may be stale", " ago)"])?;
        assert_eq!(number(&stale.json()?, "grants")?, grants);
        std::fs::remove_file(&file)?;
    }
    node.get("/v1/backup", &[("stale", "true")])
        .await?
        .ok_text()?;
    let saved = run_epochctl(&cut_first, &save).await?.json()?;
    assert_eq!(number(&saved, "grants")?, 51);
    cluster.unharmed()
}
