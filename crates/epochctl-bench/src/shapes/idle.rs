//! Measures the CPU time that nodes without clients spend on their timers and heartbeats.

use anyhow::Result;
use tokio::time::sleep;

use crate::Settings;
use crate::figure::{Figure, Findings};
use crate::system::{Cluster, NODES, System};

const MEAN_CPU: Figure = Figure::cost("nodes' mean CPU", Figure::BUSIEST_CPU.unit);

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let cluster = Cluster::<S>::start(settings).await?;
    let gauges = cluster.gauges()?;
    sleep(settings.rest()).await;
    let before = gauges.cpu_times()?;
    let began = epoch_os::clock::boot();
    sleep(settings.duration_or(2, 4)).await;
    let after = gauges.cpu_times()?;
    let elapsed = epoch_os::clock::since(began);
    let used = after
        .into_iter()
        .zip(before)
        .map(|(after, before)| after - before);
    let percents = used.map(|time| 100.0 * time.div_duration_f64(elapsed));
    let figures = [
        (Figure::BUSIEST_CPU, percents.clone().fold(0.0, f64::max)),
        (MEAN_CPU, percents.sum::<f64>() / f64::from(NODES)),
    ];
    let mut findings = Findings::default();
    findings.add("no client", figures);
    Ok(findings)
}
