//! Measures how much a node's resident memory grows for each scope that one session holds, averaged
//! over the three nodes.

use anyhow::Result;
use epochctl_drill::launcher::procfs;

use crate::figure::{Figure, Findings};
use crate::fill::fill;
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::cluster::Cluster;
use crate::system::{NODES, System};

const SCOPES: u64 = 100_000;
const MEMORY: Figure = Figure::new("memory", "B/scope");

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let count = settings.held.unwrap_or(SCOPES);
    let cluster = Cluster::<S>::start(settings).await?;
    let before = resident_bytes(&cluster)?;
    fill(&cluster, count).await?;
    tokio::time::sleep(settings.rest()).await;
    let bytes = (resident_bytes(&cluster)? - before) / count as f64;
    Ok(Findings::of(&counted(count, "scope"), [(MEMORY, bytes)]))
}

fn resident_bytes<S: System>(cluster: &Cluster<S>) -> Result<f64> {
    let each = (0..NODES).map(|node| procfs::resident_bytes(cluster.nodes.pid(node)?));
    Ok(each.sum::<Result<u64>>()? as f64 / f64::from(NODES))
}
