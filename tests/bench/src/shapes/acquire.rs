//! Clients acquire new scopes, and keep them. Each call is a request of its own.

use anyhow::Result;

use crate::figure::Findings;
use crate::load::Load;
use crate::scopes;
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::cluster::Cluster;
use crate::system::{Caller, System};

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<S>::start(settings).await?;
    let mut findings = Findings::default();
    for clients in settings.clients_or(&[1, 16, 64, 256]) {
        let load = start(cluster.clients(clients).await?)?;
        let window = cluster.measure(load, settings).await?;
        findings.add(&counted(clients, "client"), window.figures());
    }
    Ok(findings)
}

/// Starts a client for each caller.
pub(super) fn start(callers: Vec<impl Caller>) -> Result<Load> {
    let mut load = Load::new()?;
    for mut caller in callers {
        let meter = load.meter();
        load.spawn(async move {
            while meter.is_running() {
                let scope = scopes::fresh();
                let began = epoch_os::clock::boot();
                caller.acquire(scope).await?;
                meter.record(epoch_os::clock::since(began));
            }
            Ok(())
        });
    }
    Ok(load)
}
