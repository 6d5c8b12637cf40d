//! All nodes are killed and started again. The shape measures the time from their start to the
//! first grant in a session that was opened before the kill.

use anyhow::Result;

use crate::figure::{Figure, Findings};
use crate::probe::Probe;
use crate::statistics::counted;
use crate::system::{Cluster, NODES, System};
use crate::{Settings, fill};

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let mut findings = Findings::default();
    for count in settings.held_or(&[100_000]) {
        let mut cluster = Cluster::<S>::start(settings).await?;
        let (_, session) = cluster.client().await?;
        fill::shared_session(&cluster, count, &mut 0).await?;
        tokio::time::sleep(settings.rest()).await;
        (0..NODES).try_for_each(|node| cluster.nodes.kill(node))?;
        let began = epoch_os::clock::boot();
        (0..NODES).try_for_each(|node| cluster.nodes.start(node))?;
        let granted = Probe::new(&cluster, session)?.until_granted(began).await?;
        let time = (Figure::FIRST_GRANT, (granted - began).as_secs_f64());
        findings.add(&counted(count, "scope"), [time]);
    }
    Ok(findings)
}
