//! Measures acquire and release on one cluster while that cluster holds more and more scopes.
//!
//! With default settings, a large state is snapshotted only every few minutes. So each repetition
//! makes the leader write a snapshot, unless it is still writing the last one.

use std::time::Duration;

use anyhow::{Context as _, Result};
use epoch_core::Reason;
use epochctl_drill::launcher::procfs;
use futures::future::try_join_all;
use tokio::task::JoinSet;

use super::acquire::{self, Then};
use crate::figure::{Better, Figure, Findings};
use crate::load::Window;
use crate::saves::Saves;
use crate::statistics::{Summary, counted};
use crate::system::epochd::{Epochd, EpochdConnection};
use crate::system::{Cluster, Connection as _, NODES, System as _};
use crate::{Settings, fill, machine, scopes};

const LEVELS: [u64; 4] = [0, 100_000, 1_000_000, 5_000_000];
/// The first storage format whose limit on grants is high enough for the largest entry of
/// [`LEVELS`].
const FORMAT: u32 = 2;
const CLIENTS: usize = 256;
/// A generous estimate of one scope's memory on one node. It is used to skip a level that would
/// exhaust the machine's memory.
const SCOPE_MEMORY_BYTES: u64 = 700;
/// How long to wait for a snapshot: as long as the client library waits for a backup.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

const RELATIVE_RATE: Figure = Figure::new("relative rate", "", Better::Higher);
const RELATIVE_P99: Figure = Figure::cost("relative p99", "");
const SNAPSHOT_SHARE: Figure =
    Figure::new("leader writes a snapshot", "% of time", Better::Neither);
const SNAPSHOTS: Figure = Figure::new("snapshots finished", "", Better::Neither);
const STATE_CACHES: Figure = Figure::new("checkpoints finished", "", Better::Neither);
const LEADER_MEMORY: Figure = Figure::cost("leader's memory", "MiB");

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<Epochd>::start(settings).await?;
    allow_more_grants(&cluster).await?;
    let clients = settings.most_clients_or(CLIENTS);
    let mut findings = Findings::default();
    let mut held = 0;
    let mut first_level = None;
    for level in settings.held_or(&LEVELS) {
        let wanted = counted(level, "scope");
        let needed_bytes = (level - held) * SCOPE_MEMORY_BYTES * u64::from(NODES);
        if machine::memory_bytes("MemAvailable").is_some_and(|bytes| bytes < needed_bytes) {
            let remark = format!("growth stopped before {wanted}: too little memory is available");
            findings.remarks.push(remark);
            break;
        }
        (settings.on_step)(&format!("growth: {wanted}"));
        let before = held;
        let is_full = grow(&cluster, level, clients, &mut held).await?;
        let case = counted(held, "scope");
        if is_full {
            let remark = format!("growth stopped at {case}, not {wanted}: epochd refuses more");
            findings.remarks.push(remark);
        }
        if held > before || !is_full {
            store_fill(&cluster).await?;
            cluster.settle().await?;
            let windows = repeat(&mut cluster, settings, clients, &case, &mut findings).await?;
            let median = |of: fn(&Window) -> f64| Summary::of(windows.iter().map(of).collect());
            let medians = median(|window| window.rate).zip(median(|window| window.p99_ms));
            let (rate, p99) = &*first_level.get_or_insert(medians.context("no repetition")?);
            for window in &windows {
                findings.add(&case, [(RELATIVE_RATE, window.rate / rate.median)]);
                findings.add(&case, [(RELATIVE_P99, window.p99_ms / p99.median)]);
            }
        }
        if is_full {
            break;
        }
    }
    Ok(findings)
}

/// Raises the cluster to [`FORMAT`], unless this epochd is too old for it.
async fn allow_more_grants(cluster: &Cluster<Epochd>) -> Result<()> {
    let mut leader = EpochdConnection::over(cluster.channel(cluster.leader).await?);
    match leader.raise_format(FORMAT).await {
        Err(error) if is_refusal(&error, Reason::NotReady) => Ok(()),
        raised => raised,
    }
}

fn is_refusal(error: &anyhow::Error, reason: Reason) -> bool {
    error.downcast_ref().and_then(epoch_proto::reason_of) == Some(reason)
}

/// Fills the cluster up to `level`. Returns true if it stopped at epochd's limit of grants instead.
async fn grow(
    cluster: &Cluster<Epochd>,
    level: u64,
    clients: usize,
    held: &mut u64,
) -> Result<bool> {
    // Hold one scope for each client during the fill, and release them afterwards, so that the
    // clients can acquire even at the limit of grants.
    let (mut connection, reserve) = cluster.client().await?;
    for _ in 0..clients {
        connection.acquire(&reserve, scopes::fresh()).await?;
    }
    let is_full = match fill::shared_session(cluster, level - *held, held).await {
        Err(error) if is_refusal(&error, Reason::GrantLimit) => true,
        filled => filled.map(|()| false)?,
    };
    connection.close(&reserve).await?;
    Ok(is_full)
}

/// Makes every node write a snapshot after the cluster was filled. Otherwise the nodes would write
/// state caches for the new scopes during the measurement, and the report would attribute those to
/// the load.
async fn store_fill(cluster: &Cluster<Epochd>) -> Result<()> {
    let written = try_join_all((0..NODES).map(async |node| {
        let node = EpochdConnection::over(cluster.channel(node).await?);
        node.snapshot().await
    }));
    let written = tokio::time::timeout(SNAPSHOT_TIMEOUT, written).await;
    written.context("a snapshot does not end")?.map(drop)
}

async fn repeat(
    cluster: &mut Cluster<Epochd>,
    settings: &Settings,
    clients: usize,
    case: &str,
    findings: &mut Findings,
) -> Result<Vec<Window>> {
    let gauges = cluster.gauges()?;
    let leader = EpochdConnection::over(cluster.channel(cluster.leader).await?);
    let mut load = acquire::start(cluster.clients(clients).await?, Then::Release)?;
    load.window(&gauges, settings.warm_up()).await?;
    let mut windows = Vec::new();
    let mut snapshot = JoinSet::new();
    for _ in 0..settings.repetitions {
        let mut saves = Saves::from_now(&cluster.nodes).await?;
        if snapshot.is_empty() {
            let written = leader.clone().snapshot();
            snapshot.spawn(async { written.await.map(|()| epoch_os::clock::boot()) });
        }
        let began = epoch_os::clock::boot();
        let window = tokio::select! {
            window = load.window(&gauges, settings.duration_or(2, 8)) => window?,
            Err(error) = saves.keep_counting() => return Err(error),
        };
        let elapsed = epoch_os::clock::since(began);
        let writing = match snapshot.try_join_next() {
            Some(written) => written??.saturating_sub(began).min(elapsed),
            None => elapsed,
        };
        saves.count().await?;
        let memory = procfs::resident_bytes(cluster.nodes.pid(cluster.leader)?)?;
        let others = [
            (SNAPSHOT_SHARE, 100.0 * writing.div_duration_f64(elapsed)),
            (SNAPSHOTS, f64::from(saves.snapshots)),
            (STATE_CACHES, f64::from(saves.state_caches)),
            (LEADER_MEMORY, (memory >> 20) as f64),
        ];
        findings.add(case, window.figures().chain(others));
        windows.push(window);
    }
    cluster.finish(load).await?;
    let last = tokio::time::timeout(SNAPSHOT_TIMEOUT, snapshot.join_next()).await;
    let last = last.context("the leader's snapshot does not end")?;
    last.transpose()?.transpose()?;
    Ok(windows)
}
