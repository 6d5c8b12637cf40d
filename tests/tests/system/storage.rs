//! This file tests that the stored state stays bounded under churn, and a node whose state diverges
//! stops.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::grants::take;
use epoch_tests::load::Load;
use epoch_tests::setting::setting;
use epoch_tests::{eventually, folder, scale};
use epochd_machine::{LoadError, Loader, Row, StateHeader};
use epochd_store::RealFs;
use epochd_store::snapshot::{self, Snapshots};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_pool_of_a_million_names_is_churned_within_bounds() -> Result<()> {
    let time = Duration::from_secs(setting("EPOCH_CHURN_SECONDS", 3)?);
    // The snapshot threshold is small, so that a short run has several snapshots too.
    let mut cluster = Cluster::start_with(&["--snapshot-log-bytes", "131072"]).await?;
    let client = cluster.library_client()?;
    let [mut grants, _] = scale::churn(&client, 1_000_000, 64, time).await?;
    // One election can take most of a short run.
    if grants <= 100 {
        [grants, _] = scale::churn(&client, 1_000_000, 64, 2 * time).await?;
    }
    ensure!(grants > 100, "hardly any load");
    // The cluster forgets a released scope, so its size does not grow with the number of names
    // used. The bound on the folder is larger because the log reaches back two snapshots, and is
    // freed only in whole segments.
    for id in cluster.ids() {
        ensure!(folder::bytes(&cluster.folder(id))? < 512 << 20);
        ensure!(folder::bytes(&cluster.folder(id).join("snapshots"))? < 8 << 20);
        ensure!(cluster.resident_bytes(id)? < 256 << 20);
    }
    cluster.stop_and_compare().await
}

/// Rewrites a folder's newest snapshot with one byte of one row changed and valid checksums, and
/// deletes the checkpoint.
fn plant_divergence(folder: &Path) -> Result<()> {
    let path = folder.join("snapshots");
    let fs = RealFs::shared();
    let newest = Snapshots::open(Arc::clone(&fs), &path)?.newest();
    let newest = newest.context("it has no snapshot")?;
    let (state, meta) = snapshot::load(&RealFs, &newest)?;
    let mut rows: Vec<_> = state.stored_rows().collect();
    let is_kept = |row: &&mut Vec<u8>| row.windows(5).any(|bytes| bytes == b"keep/");
    let row = rows.iter_mut().find(is_kept).context("no row to change")?;
    *row.last_mut().context("an empty row")? ^= 0x10;
    let load = |header: &[u8]| {
        let mut loader = Loader::new(StateHeader::decode(header, state.format())?);
        for row in &rows {
            loader.add(Row::decode(row, state.format())?)?;
        }
        loader.finish()
    };
    // The header ends with the state's hash.
    let mut header = StateHeader::encode(&state);
    let Err(LoadError::StateHash { found, .. }) = load(&header) else {
        anyhow::bail!("the changed row has the same hash");
    };
    header.splice(header.len() - 16.., found.to_bytes());
    std::fs::remove_file(&newest.path)?;
    snapshot::write(&fs, &path, &load(&header)?, &meta, &mut || ())?;
    std::fs::remove_dir_all(folder.join("checkpoint"))?;
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_node_whose_state_differs_in_one_byte_stops_and_names_the_index() -> Result<()> {
        let mut cluster = Cluster::start().await?;
        let [leader, odd, _] = cluster.roles().await?;
        take(cluster.client(leader)?, "keep", 5).await?;
        cluster.agreed().await?;
        // A backup makes the node write a snapshot.
        scale::client(cluster.client(odd)?.url())?
            .backup()
            .await?
            .next()
            .await?;
        cluster.kill(odd)?;
        plant_divergence(&cluster.folder(odd))?;
        // The nodes compare their hashes at every 1,024th index.
        let load = Load::start(&cluster, 2, 100).await?;
        cluster.start_node(odd)?;
        // Wait in steps, because on a busy machine so many commits can outlast one wait.
        for index in [340, 680] {
            eventually!(cluster.applied(leader).await? >= index);
        }
        let (status, output) = (cluster.exited(odd).await?, cluster.raw_log(odd)?);
        let last = output.lines().last().unwrap_or_default();
        ensure!(status.code() == Some(70), "{status}: {last}");
        ensure!(last.contains("has diverged: its hash at index"), "{last}");
        load.finish(&cluster).await?;
        cluster.unharmed()
    }
}
