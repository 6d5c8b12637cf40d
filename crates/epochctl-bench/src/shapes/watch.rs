//! One client acquires new scopes at a fixed pace, and many watchers watch them. An operation is
//! one delivery, and its latency counts from when the acquire was sent.
//!
//! The pace gives both systems the same events.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use epochctl_drill::launcher::wait;
use futures::TryStreamExt as _;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;

use crate::figure::Findings;
use crate::load::Load;
use crate::statistics::counted;
use crate::system::{Cluster, Connection as _, System};
use crate::{Settings, scopes};

/// The time between two acquires.
const PACE: Duration = Duration::from_millis(10);

/// What the client and the watchers share.
struct Grants {
    /// When each acquire was sent. The acquires are made one after another, so every watch delivers
    /// them in this order.
    began: Mutex<Vec<Duration>>,
    deliveries: Semaphore,
}

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    let mut cluster = Cluster::<S>::start(settings).await?;
    let mut findings = Findings::default();
    for watchers in settings.clients_or(&[100]) {
        let load = start(&cluster, watchers).await?;
        let window = cluster.measure(load, settings).await?;
        findings.add(&counted(watchers, "watcher"), window.figures());
    }
    Ok(findings)
}

async fn start<S: System>(cluster: &Cluster<S>, watchers: usize) -> Result<Load> {
    let prefix = format!("watched-by-{watchers}/");
    let grants = Arc::new(Grants {
        began: Mutex::default(),
        deliveries: Semaphore::new(0),
    });
    let mut load = Load::new()?;
    let mut connections = cluster.connect(cluster.leader, watchers).await?;
    let watches = try_join_all(
        connections
            .iter_mut()
            .map(|connection| connection.watch(&prefix)),
    );
    for mut watch in wait::bounded("the watches have begun", watches).await?? {
        let meter = load.meter();
        let grants = Arc::clone(&grants);
        load.listen(async move {
            let mut seen = 0;
            while let Some(count) = watch.try_next().await? {
                let all = grants.began.lock();
                let began = all.get(seen..seen + count);
                for began in began.context("a watch had more events than there were grants")? {
                    meter.record(epoch_os::clock::since(*began));
                }
                seen += count;
                grants.deliveries.add_permits(count);
            }
            Ok(())
        });
    }
    let (mut connection, session) = cluster.client().await?;
    let meter = load.meter();
    load.spawn(async move {
        let mut pace = tokio::time::interval(PACE);
        pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while meter.is_running() {
            pace.tick().await;
            let scope = scopes::fresh_under(&prefix);
            grants.began.lock().push(epoch_os::clock::boot());
            connection.acquire(&session, scope).await?;
        }
        // The load ends only when every watcher has had every grant.
        let due = u32::try_from(grants.began.lock().len() * watchers)?;
        grants.deliveries.acquire_many(due).await?.forget();
        Ok(())
    });
    Ok(load)
}
