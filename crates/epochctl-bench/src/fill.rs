//! Filling a cluster with held scopes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use epochctl_drill::launcher::wait;
use tokio::task::JoinSet;

use crate::scopes;
use crate::system::{Cluster, Connection as _, System};

/// The most scopes that epochd's AcquireMany accepts. An etcd transaction accepts 128.
const SCOPES_A_CALL: u64 = 64;
/// The number of concurrent calls, which is high enough to keep the leader busy.
const CALLS_IN_FLIGHT: usize = 16;
/// The number of concurrent clients that fill a cluster with one session for each scope. Each such
/// scope takes two calls.
const CLIENTS: usize = 256;

/// Acquires `count` scopes in one new session, and counts each granted scope in `held`. `held` is
/// exact even after an error.
pub(crate) async fn shared_session<S: System>(
    cluster: &Cluster<S>,
    count: u64,
    held: &mut u64,
) -> Result<()> {
    let (_, session) = cluster.client().await?;
    let counters = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    let mut tasks = JoinSet::new();
    for mut connection in cluster.connect(cluster.leader, CALLS_IN_FLIGHT).await? {
        let session = session.clone();
        let counters = Arc::clone(&counters);
        tasks.spawn(async move {
            let [asked, granted] = &*counters;
            loop {
                let first = asked.fetch_add(SCOPES_A_CALL, Ordering::Relaxed);
                let size = count.saturating_sub(first).min(SCOPES_A_CALL);
                if size == 0 {
                    return anyhow::Ok(());
                }
                let scopes = (0..size).map(|_| scopes::fresh()).collect();
                let call = connection.acquire_many(&session, scopes);
                wait::bounded("scopes are granted", call).await??;
                granted.fetch_add(size, Ordering::Relaxed);
            }
        });
    }
    let results = tasks.join_all().await;
    *held += counters[1].load(Ordering::Relaxed);
    results.into_iter().collect()
}

/// Acquires `count` scopes, each in a new session.
pub(crate) async fn own_sessions<S: System>(cluster: &Cluster<S>, count: u64) -> Result<()> {
    let asked = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for mut connection in cluster.connect(cluster.leader, CLIENTS).await? {
        let asked = Arc::clone(&asked);
        tasks.spawn(async move {
            while asked.fetch_add(1, Ordering::Relaxed) < count {
                let session = wait::bounded("a session is open", connection.open()).await??;
                let call = connection.acquire(&session, scopes::fresh());
                wait::bounded("a scope is granted", call).await??;
            }
            Ok(())
        });
    }
    wait::all(tasks).await.map(drop)
}
