//! Each session is renewed again as soon as its last keepalive is answered.
//!
//! epochd answers after a leadership check that it makes about every 100 ms, so its rate follows
//! from the number of sessions. The figure to compare is the CPU time for each keepalive.

use std::collections::VecDeque;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use epoch_drill::clock;
use futures::StreamExt as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::Settings;
use crate::figure::{Figure, Findings};
use crate::load::{Load, Meter};
use crate::statistics::counted;
use crate::system::{Cluster, Connection, System};

/// Sessions that have a stream each.
const SINGLE_SESSIONS: usize = 256;
/// Sessions that share [`SHARED_STREAMS`].
const BATCHED_SESSIONS: usize = 4_096;
const SHARED_STREAMS: usize = 4;

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<S>::start(settings).await?;
    let [single, batched] =
        [SINGLE_SESSIONS, BATCHED_SESSIONS].map(|it| settings.most_clients_or(it));
    let clients = cluster.clients(batched).await?.into_iter();
    let sessions: Vec<_> = clients.map(|(_, session)| session).collect();
    let [leader, follower, _] = cluster.roles();
    let streams = SHARED_STREAMS.min(batched);
    let mut cases = vec![
        ("single", leader, single, single),
        ("batched", leader, batched, streams),
    ];
    if !settings.quick {
        cases.push(("through a follower", follower, batched, streams));
    }
    let mut findings = Findings::default();
    for (name, node, count, streams) in cases {
        let mut load = Load::new()?;
        let connections = cluster.connect(node, streams).await?;
        for (first, connection) in connections.into_iter().enumerate() {
            let own = sessions[..count].iter().skip(first).step_by(streams);
            load.spawn(renew(connection, own.cloned().collect(), load.meter()));
        }
        let window = cluster.measure(load, settings).await?;
        // Neither system writes a keepalive to disk.
        let figures = window.figures().filter(|it| it.0 != Figure::DEVICE_WRITES);
        findings.add(&format!("{name}, {}", counted(count, "session")), figures);
    }
    Ok(findings)
}

/// Keeps one keepalive of each session in flight, on one stream.
async fn renew<C: Connection>(
    mut connection: C,
    sessions: Vec<C::Session>,
    meter: Arc<Meter>,
) -> Result<()> {
    // It never holds more than `sessions`.
    let (requests, unsent) = mpsc::unbounded_channel();
    let send = |session: C::Session| {
        let sent = requests.send(session.clone()).ok();
        sent.context("a keepalive stream has closed")?;
        anyhow::Ok((session, clock::boot()))
    };
    let mut in_flight: VecDeque<_> = sessions.into_iter().map(send).collect::<Result<_>>()?;
    let unsent = UnboundedReceiverStream::new(unsent);
    let mut answers = connection.keep_alive(unsent).await?;
    while let Some((session, began)) = in_flight.pop_front() {
        let answer = answers.next().await;
        answer.context("a keepalive stream has ended")??;
        meter.record(clock::since(began));
        if meter.is_running() {
            in_flight.push_back(send(session)?);
        }
    }
    Ok(())
}
