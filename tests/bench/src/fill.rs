//! Filling a cluster with held scopes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use epochctl_drill::launcher::wait;
use tokio::task::JoinSet;

use crate::scopes;
use crate::system::cluster::Cluster;
use crate::system::{Connection as _, System};

/// The most scopes that epochd's AcquireMany accepts. An etcd transaction accepts 128.
const SCOPES_A_CALL: u64 = 64;
/// The number of concurrent calls, which is high enough to keep the leader busy.
const CALLS_IN_FLIGHT: usize = 16;

/// Acquires `count` scopes in one new session.
pub(crate) async fn fill<S: System>(cluster: &Cluster<S>, count: u64) -> Result<()> {
    let (_, session) = cluster.client().await?;
    let asked = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for mut connection in cluster.connect(CALLS_IN_FLIGHT).await? {
        let session = session.clone();
        let asked = Arc::clone(&asked);
        tasks.spawn(async move {
            loop {
                let first = asked.fetch_add(SCOPES_A_CALL, Ordering::Relaxed);
                let size = count.saturating_sub(first).min(SCOPES_A_CALL);
                if size == 0 {
                    return Ok(());
                }
                let scopes = (0..size).map(|_| scopes::fresh()).collect();
                let call = connection.acquire_many(&session, scopes);
                wait::bounded("scopes are granted", call).await??;
            }
        });
    }
    wait::all(tasks).await.map(drop)
}
