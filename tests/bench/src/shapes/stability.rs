//! Measures whether a cluster keeps its leader and its sessions: first while a few clients acquire,
//! and then for the same length of time while the cluster is idle. This shape is meant for slow
//! disks and links. A failed call is counted, and does not fail the shape.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use epochctl_drill::launcher::wait;
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use tokio::time::sleep;

use crate::figure::{Figure, Findings};
use crate::load::{Load, Meter};
use crate::scopes;
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::cluster::Cluster;
use crate::system::{Connection, System};

const CLIENTS: usize = 4;
const STREAMS: usize = 10;
const SESSIONS_PER_STREAM: usize = 100;
const WINDOW: Duration = Duration::from_secs(10);
const TTL: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(2_500);
const RETRY_AFTER: Duration = Duration::from_millis(100);

const FAILED_CALLS: Figure = Figure::new("failed acquires", "");
const ELECTIONS: Figure = Figure::new("elections", "");
const OPENED_SESSIONS: Figure = Figure::new("opened sessions", "");
const LOST_SESSIONS: Figure = Figure::new("lost sessions", "");

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<S>::start(settings).await?;
    let clients = settings.most_clients_or(CLIENTS);
    let half = settings.duration.unwrap_or(WINDOW);
    let acquirers = cluster.clients(clients).await?;
    let mut first = acquirers.first().context("no client")?.0.clone();
    let term = first.term().await?;
    let [failed, lost] = [(); 2].map(|()| Arc::new(AtomicU64::new(0)));

    let mut keeping = Load::new()?;
    let connections = cluster.connect(STREAMS).await?;
    let opening = connections.into_iter().map(async |connection| {
        let sent = epoch_os::clock::boot();
        let open = async |_| connection.clone().open_for(TTL).await;
        // Ignore sessions that fail to open, because etcd refuses some opens on a very slow disk.
        let sessions = join_all((0..SESSIONS_PER_STREAM).map(open)).await;
        (
            connection,
            sessions.into_iter().flatten().collect::<Vec<_>>(),
            sent,
        )
    });
    let mut opened = wait::bounded("the sessions are open", join_all(opening)).await?;
    opened.retain(|(_, sessions, _)| !sessions.is_empty());
    let sessions = opened
        .iter()
        .map(|(_, sessions, _)| sessions.len() as u64)
        .sum();
    for (connection, sessions, sent) in opened {
        let meter = keeping.meter();
        let lost = Arc::clone(&lost);
        keeping.spawn(keep(connection, sessions, sent, meter, lost));
    }

    let mut load = Load::new()?;
    for (mut connection, session) in acquirers {
        let meter = load.meter();
        let failed = Arc::clone(&failed);
        load.spawn(async move {
            while meter.is_running() {
                let began = epoch_os::clock::boot();
                if connection.acquire(&session, scopes::fresh()).await.is_ok() {
                    meter.record(epoch_os::clock::since(began));
                } else {
                    failed.fetch_add(1, Ordering::Relaxed);
                    sleep(RETRY_AFTER).await;
                }
            }
            Ok(())
        });
    }
    let window = load.window(&cluster.gauges()?, half).await?;
    load.finish().await?;
    sleep(half).await;
    keeping.finish().await?;
    cluster.settle().await?;

    let counts = [
        (FAILED_CALLS, failed.load(Ordering::Relaxed)),
        (ELECTIONS, first.term().await?.saturating_sub(term)),
        (OPENED_SESSIONS, sessions),
        (LOST_SESSIONS, lost.load(Ordering::Relaxed)),
    ];
    let counts = counts.map(|(figure, count)| (figure, count as f64));
    let figures = window.speed().into_iter().chain(counts);
    Ok(Findings::of(&counted(clients, "client"), figures))
}

/// Renews sessions that were opened at `opened`. As in a real client, a session counts as lost once
/// a whole TTL has passed since its last acknowledged keepalive was sent.
async fn keep<C: Connection>(
    mut connection: C,
    sessions: Vec<C::Session>,
    opened: Duration,
    meter: Arc<Meter>,
    lost: Arc<AtomicU64>,
) -> Result<()> {
    let mut renewed = vec![opened; sessions.len()];
    while meter.is_running() {
        let sent = epoch_os::clock::boot();
        // Keep the request stream open, because some servers end the answer stream when the
        // requests end.
        let requests = stream::iter(sessions.clone()).chain(stream::pending());
        let mut pause = RETRY_AFTER;
        if let Ok(answers) = connection.keep_alive(requests).await {
            let answers: Vec<_> = answers.take(sessions.len()).collect().await;
            for (renewed, answer) in renewed.iter_mut().zip(answers) {
                if answer.is_ok() && epoch_os::clock::since(*renewed) < TTL {
                    *renewed = sent;
                    pause = KEEPALIVE_INTERVAL;
                }
            }
        }
        sleep(pause.saturating_sub(epoch_os::clock::since(sent))).await;
    }
    let lapsed = renewed
        .iter()
        .filter(|at| epoch_os::clock::since(**at) >= TTL);
    lost.fetch_add(lapsed.count() as u64, Ordering::Relaxed);
    Ok(())
}
