//! Measures acquire and release at a fixed pace, for ten periods. The calls go through the client
//! library.

mod causes;

use std::time::Duration;

use anyhow::{Context as _, Result};
use epochctl_drill::launcher::{folder, procfs};

use super::acquire::{self, Then};
use crate::figure::{Figure, Findings};
use crate::load::Load;
use crate::statistics::{Summary, rounded};
use crate::system::epochd::{Epochd, id};
use crate::system::{Caller as _, Cluster, LeaseStore as _, System as _};
use crate::{Settings, scopes};

const CLIENTS: usize = 256;
const PERIODS: u32 = 10;
/// The paced rate, as a share of the highest rate.
const SHARE: f64 = 0.6;

const RELATIVE_P99: Figure = Figure::cost("p99", "times the best period's");

/// Each node's memory and disk, in the order of [`Cluster::roles`].
const NODE_FIGURES: [[Figure; 2]; 3] = [
    [
        Figure::cost("leader", "MiB in memory"),
        Figure::cost("leader", "MiB on disk"),
    ],
    [
        Figure::cost("follower 1", "MiB in memory"),
        Figure::cost("follower 1", "MiB on disk"),
    ],
    [
        Figure::cost("follower 2", "MiB in memory"),
        Figure::cost("follower 2", "MiB on disk"),
    ],
];

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<Epochd>::start(settings).await?;
    let clients = settings.most_clients_or(CLIENTS);
    let period = settings.duration_or(6, 60);
    let gauges = cluster.gauges()?;
    let mut load = acquire::start(cluster.batching_callers(clients).await?, Then::Release)?;
    // Discard the first window. A new cluster is faster than it will be later, because it remembers
    // few request ids and writes no snapshot.
    let window = period / 2;
    load.window(&gauges, window).await?;
    let highest = load.window(&gauges, window).await?.rate;
    cluster.finish(load).await?;

    let mut findings = Findings::default();
    let [pace, of] = [SHARE * highest, highest].map(rounded);
    let remark = format!("steady was paced at {pace} operations a second; unpaced it reached {of}");
    findings.remarks.push(remark);
    let mut load = start_paced(&cluster, clients, SHARE * highest).await?;
    load.window(&gauges, settings.warm_up()).await?;
    let mut p99s = Vec::new();
    for number in 1..=PERIODS {
        let window = load.window(&gauges, period);
        let (window, causes) = causes::during(window, &cluster.nodes, &settings.data).await?;
        let case = humantime::format_duration(period * number).to_string();
        // The load generator does the same work in every period, so a change in its CPU time shows
        // a change in the machine's speed.
        let cpu = [Figure::SERVERS_CPU, Figure::GENERATOR_CPU];
        findings.add(&case, window.speed());
        findings.add(
            &case,
            window.figures().filter(|(figure, _)| cpu.contains(figure)),
        );
        findings.add(&case, causes);
        for (node, [memory, disk]) in cluster.roles().into_iter().zip(NODE_FIGURES) {
            let resident = procfs::resident_bytes(cluster.nodes.pid(node)?)?;
            let stored = folder::bytes(&cluster.nodes.cluster.folder(id(node)))?;
            let sizes = [(memory, resident), (disk, stored)];
            findings.add(
                &case,
                sizes.map(|(figure, bytes)| (figure, (bytes >> 20) as f64)),
            );
        }
        p99s.push((case, window.p99_ms));
        (settings.on_step)(&format!("steady: period {number} of {PERIODS} has ended"));
    }
    cluster.finish(load).await?;
    findings.append(compare(&p99s)?);
    Ok(findings)
}

/// Divides each period's p99 by the lowest.
fn compare(p99s: &[(String, f64)]) -> Result<Findings> {
    let all = Summary::of(p99s.iter().map(|(_, p99)| *p99).collect()).context("no period")?;
    let mut findings = Findings::default();
    for (case, p99) in p99s {
        findings.add(case, [(RELATIVE_P99, p99 / all.min)]);
    }
    let [worst, times, best] = [all.max, all.max / all.min, all.min].map(rounded);
    findings.remarks.push(format!(
        "steady's worst period had a p99 of {worst} ms, {times} times the best period's {best} ms"
    ));
    Ok(findings)
}

/// Starts clients that acquire and release at `rate`. Latency counts from when an acquire was due,
/// so a stall counts for every call that it delays.
async fn start_paced(cluster: &Cluster<Epochd>, clients: usize, rate: f64) -> Result<Load> {
    let mut load = Load::new()?;
    let spacing = Duration::try_from_secs_f64(1.0 / rate)?;
    let interval = spacing * u32::try_from(clients)?;
    let clients = cluster.batching_callers(clients).await?;
    let start = epoch_os::clock::boot();
    for (number, mut caller) in (0..).zip(clients) {
        let meter = load.meter();
        let mut due = start + spacing * number;
        load.spawn(async move {
            while meter.is_running() {
                if let Some(early) = due.checked_sub(epoch_os::clock::boot()) {
                    tokio::time::sleep(early).await;
                }
                let held = caller.acquire(scopes::fresh()).await?;
                let latency = epoch_os::clock::since(due);
                caller.release(held).await?;
                meter.record(latency);
                due += interval;
            }
            Ok(())
        });
    }
    Ok(load)
}
