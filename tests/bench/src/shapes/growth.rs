//! Measures acquire and release on one cluster while that cluster holds more and more scopes.
//!
//! With default settings, a large state is snapshotted only every few minutes. So each repetition
//! makes the leader write a snapshot, unless it is still writing the last one.

use std::time::Duration;

use anyhow::{Context as _, Result};
use epochctl_drill::launcher::procfs;
use futures::future::try_join_all;
use tokio::task::JoinSet;

use crate::figure::{Figure, Findings};
use crate::fill::fill;
use crate::load::Load;
use crate::scopes;
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::cluster::Cluster;
use crate::system::epochd::Epochd;
use crate::system::{Connection as _, NODES, System as _};

/// The scopes that the cluster holds in the last case. It holds none in the first case, and a tenth
/// of them in the second.
const SCOPES: u64 = 1_000_000;
const CLIENTS: usize = 256;
const WINDOW: Duration = Duration::from_secs(8);
/// How long to wait for a snapshot: as long as the client library waits for a backup.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

const LEADER_MEMORY: Figure = Figure::new("leader's memory", "MiB");

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<Epochd>::start(settings).await?;
    let most = settings.held.unwrap_or(SCOPES);
    let mut findings = Findings::default();
    let mut held = 0;
    for level in [0, most / 10, most] {
        let case = counted(level, "scope");
        eprintln!("growth: {case}");
        fill(&cluster, level - held).await?;
        held = level;
        store_fill(&cluster).await?;
        cluster.settle().await?;
        findings.append(repeat(&mut cluster, &case, settings).await?);
    }
    Ok(findings)
}

/// Makes every node write a snapshot after the cluster was filled. Otherwise the nodes would write
/// state caches for the new scopes during the measurement, and the report would attribute those to
/// the load.
async fn store_fill(cluster: &Cluster<Epochd>) -> Result<()> {
    let snapshot = async |node| cluster.connection(node).await?.snapshot().await;
    let written = try_join_all((0..NODES).map(snapshot));
    let written = tokio::time::timeout(SNAPSHOT_TIMEOUT, written).await;
    written.context("a snapshot does not end")?.map(drop)
}

async fn repeat(
    cluster: &mut Cluster<Epochd>,
    case: &str,
    settings: &Settings,
) -> Result<Findings> {
    let gauges = cluster.gauges()?;
    let leader = cluster.connection(cluster.leader).await?;
    let mut load = start(cluster, settings.most_clients_or(CLIENTS)).await?;
    load.window(&gauges, settings.warm_up()).await?;
    let mut findings = Findings::default();
    let mut snapshot = JoinSet::new();
    for _ in 0..settings.repetitions {
        if snapshot.is_empty() {
            snapshot.spawn(leader.clone().snapshot());
        }
        let duration = settings.duration.unwrap_or(WINDOW);
        let window = load.window(&gauges, duration).await?;
        if let Some(written) = snapshot.try_join_next() {
            written??;
        }
        let memory = procfs::resident_bytes(cluster.nodes.pid(cluster.leader)?)?;
        findings.add(case, window.figures());
        findings.add(case, [(LEADER_MEMORY, (memory >> 20) as f64)]);
    }
    cluster.finish(load).await?;
    let last = tokio::time::timeout(SNAPSHOT_TIMEOUT, snapshot.join_next()).await;
    if let Some(written) = last.context("the leader's snapshot does not end")? {
        written??;
    }
    Ok(findings)
}

/// Starts clients that acquire a new scope and release it. An operation includes the release, but
/// the recorded latency is only that of the acquire.
async fn start(cluster: &Cluster<Epochd>, clients: usize) -> Result<Load> {
    let mut load = Load::new()?;
    for (mut connection, session) in cluster.clients(clients).await? {
        let meter = load.meter();
        load.spawn(async move {
            while meter.is_running() {
                let scope = scopes::fresh();
                let began = epoch_os::clock::boot();
                let held = connection.acquire(&session, scope).await?;
                let latency = epoch_os::clock::since(began);
                connection.release(&session, held).await?;
                meter.record(latency);
            }
            Ok(())
        });
    }
    Ok(load)
}
