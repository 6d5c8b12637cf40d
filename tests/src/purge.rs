//! Forces a log purge, so that a stopped node can only catch up from a snapshot.

use anyhow::{Context as _, Result, ensure};

use crate::cluster::{Cluster, number};
use crate::{scale, wait};

/// Makes node `id` purge every entry it has applied. Returns its newest snapshot's size in bytes.
///
/// A node purges only up to the older of two snapshots, and a fast load may trigger just one. A
/// backup triggers a snapshot if an entry was applied since the last one.
///
/// # Errors
/// A call fails, or the node does not purge its log.
pub async fn purge_log(cluster: &Cluster, id: u64) -> Result<u64> {
    let node = cluster.client(id)?;
    let client = scale::client(node.url())?;
    let applied = number(&node.cluster().await?, "applied")?;
    let mut snapshot_bytes = 0;
    for _ in 0..2 {
        scale::open(&client, "purge").await?;
        cluster.agreed().await?;
        // A new client: after a write, the other one calls the leader instead of this node.
        let chunk = scale::client(node.url())?.backup().await?.next().await?;
        snapshot_bytes = chunk.context("the backup is empty")?.total_bytes;
    }
    wait::until("the log is purged", async || {
        let purged = cluster.metric(id, "epochd_purged_index").await?;
        ensure!(purged >= applied, "purged up to {purged} of {applied}");
        Ok(snapshot_bytes)
    })
    .await
}
