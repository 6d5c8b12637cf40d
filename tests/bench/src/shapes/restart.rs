//! All nodes are killed and started again. The shape measures the time from their start to the
//! first grant in a session that was opened before the kill.

use anyhow::Result;

use crate::figure::{Figure, Findings};
use crate::fill::fill;
use crate::probe::Probe;
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::cluster::Cluster;
use crate::system::{NODES, System};

const SCOPES: u64 = 100_000;
const FIRST_GRANT: Figure = Figure::new("start to first grant", "s");

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let count = settings.held.unwrap_or(SCOPES);
    let mut cluster = Cluster::<S>::start(settings).await?;
    let (_, session) = cluster.client().await?;
    fill(&cluster, count).await?;
    tokio::time::sleep(settings.rest()).await;
    (0..NODES).try_for_each(|node| cluster.nodes.kill(node))?;
    let began = epoch_os::clock::boot();
    (0..NODES).try_for_each(|node| cluster.nodes.start(node))?;
    let granted = Probe::new(&cluster, session)?.until_granted(began).await?;
    let time = (FIRST_GRANT, (granted - began).as_secs_f64());
    Ok(Findings::of(&counted(count, "scope"), [time]))
}
