//! Waiters queue for one scope. Each waiter releases the scope as soon as it is granted, and queues
//! again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};

use crate::figure::Findings;
use crate::load::Load;
use crate::scopes;
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::cluster::Cluster;
use crate::system::{Connection as _, System};

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<S>::start(settings).await?;
    let mut findings = Findings::default();
    for waiters in settings.clients_or(&[16]) {
        let scope = scopes::fresh();
        let last_epoch = Arc::new(AtomicU64::new(0));
        let mut load = Load::new()?;
        for (mut connection, session) in cluster.clients(waiters).await? {
            let meter = load.meter();
            let scope = scope.clone();
            let last_epoch = Arc::clone(&last_epoch);
            load.spawn(async move {
                while meter.is_running() {
                    let began = epoch_os::clock::boot();
                    let held = connection.lock(&session, scope.clone()).await?;
                    let epoch = held.epoch;
                    let last = last_epoch.swap(held.epoch, Ordering::SeqCst);
                    ensure!(epoch > last, "epoch {epoch} was granted after {last}");
                    meter.record(epoch_os::clock::since(began));
                    connection.unlock(&session, held).await?;
                }
                Ok(())
            });
        }
        let window = cluster.measure(load, settings).await?;
        findings.add(&counted(waiters, "waiter"), window.figures());
    }
    Ok(findings)
}
