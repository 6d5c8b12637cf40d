//! Clients acquire new scopes, and keep or release them.

use anyhow::Result;
use epoch_drill::clock;

use crate::figure::Findings;
use crate::load::Load;
use crate::statistics::counted;
use crate::system::{Cluster, Connection as _, System};
use crate::{Settings, scopes};

/// What a client does with a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Then {
    Keep,
    Release,
}

pub(super) async fn keeping<S: System>(settings: &Settings) -> Result<Findings> {
    measure::<S>(settings, &[1, 16, 64, 256], Then::Keep).await
}

pub(super) async fn releasing<S: System>(settings: &Settings) -> Result<Findings> {
    measure::<S>(settings, &[1, 64], Then::Release).await
}

async fn measure<S: System>(settings: &Settings, counts: &[usize], then: Then) -> Result<Findings> {
    let mut cluster = Cluster::<S>::start(settings).await?;
    let mut findings = Findings::default();
    for clients in settings.clients_or(counts) {
        let load = start(&cluster, clients, then).await?;
        let window = cluster.measure(load, settings).await?;
        findings.add(&counted(clients, "client"), window.figures());
    }
    Ok(findings)
}

/// An operation includes its release, but its latency is only the acquire's.
pub(super) async fn start<S: System>(
    cluster: &Cluster<S>,
    clients: usize,
    then: Then,
) -> Result<Load> {
    let mut load = Load::new()?;
    for (mut connection, session) in cluster.clients(clients).await? {
        let meter = load.meter();
        load.spawn(async move {
            while meter.is_running() {
                let (scope, began) = (scopes::fresh(), clock::boot());
                let held = connection.acquire(&session, scope).await?;
                let latency = clock::since(began);
                if then == Then::Release {
                    connection.release(&session, held).await?;
                }
                meter.record(latency);
            }
            Ok(())
        });
    }
    Ok(load)
}
