//! First one session is renewed now and then, on an otherwise idle cluster. In the other cases, each
//! of many sessions is renewed again as soon as its last keepalive is answered.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::figure::Findings;
use crate::load::{Load, Meter};
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::cluster::Cluster;
use crate::system::{Connection, System};

/// The time between an answer and the next keepalive, on the idle cluster.
const PAUSE: Duration = Duration::from_millis(50);
/// The number of sessions in the case where each session has its own stream.
const SINGLE_SESSIONS: usize = 256;
/// The number of sessions in the case where they share [`SHARED_STREAMS`] streams.
const BATCHED_SESSIONS: usize = 4_096;
const SHARED_STREAMS: usize = 4;

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<S>::start(settings).await?;
    let mut findings = now_and_then(&mut cluster, settings).await?;
    let [single, batched] =
        [SINGLE_SESSIONS, BATCHED_SESSIONS].map(|default| settings.most_clients_or(default));
    let sessions = cluster.sessions(batched).await?;
    let cases = [
        ("single", single, single),
        ("batched", batched, SHARED_STREAMS.min(batched)),
    ];
    for (name, count, streams) in cases {
        let mut load = Load::new()?;
        let connections = cluster.connect(streams).await?;
        for (first, connection) in connections.into_iter().enumerate() {
            let own = sessions[..count].iter().skip(first).step_by(streams);
            load.spawn(renew(
                connection,
                own.cloned().collect(),
                None,
                load.meter(),
            ));
        }
        let window = cluster.measure(load, settings).await?;
        let case = format!("{name}, {}", counted(count, "session"));
        findings.add(&case, window.figures());
    }
    Ok(findings)
}

/// Renews one session now and then on an idle cluster. Reports only the latency, because the rate
/// is fixed and the CPU time is that of idling.
async fn now_and_then<S: System>(
    cluster: &mut Cluster<S>,
    settings: &Settings,
) -> Result<Findings> {
    let (connection, session) = cluster.client().await?;
    let mut load = Load::new()?;
    load.spawn(renew(connection, vec![session], Some(PAUSE), load.meter()));
    let [_rate, latency @ ..] = cluster.measure(load, settings).await?.speed();
    Ok(Findings::of("idle cluster, 1 session", latency))
}

/// Keeps one keepalive of each session in flight, on one stream. Waits for `pause` after each
/// answer.
async fn renew<C: Connection>(
    mut connection: C,
    sessions: Vec<C::Session>,
    pause: Option<Duration>,
    meter: Arc<Meter>,
) -> Result<()> {
    // The channel is unbounded, but never holds more than one keepalive for each session.
    let (requests, unsent) = mpsc::unbounded_channel();
    let send = |session: C::Session| {
        let sent = requests.send(session.clone()).ok();
        sent.context("a keepalive stream has closed")?;
        anyhow::Ok((session, epoch_os::clock::boot()))
    };
    let mut in_flight: VecDeque<_> = sessions.into_iter().map(send).collect::<Result<_>>()?;
    let unsent = UnboundedReceiverStream::new(unsent);
    let mut answers = connection.keep_alive(unsent).await?;
    while let Some((session, began)) = in_flight.pop_front() {
        let answer = answers.next().await;
        answer.context("a keepalive stream has ended")??;
        meter.record(epoch_os::clock::since(began));
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
        if meter.is_running() {
            in_flight.push_back(send(session)?);
        }
    }
    Ok(())
}
