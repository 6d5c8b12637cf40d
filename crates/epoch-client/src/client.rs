//! The client of one cluster.

mod acquire;
mod pages;
mod record_order;
mod replacement;
mod rpc;
mod trust_chain;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use self::trust_chain::TrustChainCache;
use crate::error::Error;
use crate::session_state::background_closes::BackgroundCloses;
use crate::session_state::open_sessions::OpenSessions;
use crate::transport::ClientTransport;
use crate::transport::endpoint::Endpoint;
use crate::transport::options::Options;
use crate::transport::pool::NodePool;

pub(crate) use pages::PAGE_ROWS_MAX;
pub use pages::{Paged, Pages};
pub use rpc::Backup;
pub(crate) use rpc::{keepalive_refusal, keepalive_stream_ended};
pub use trust_chain::TrustChain;

/// A client of one cluster. Cheap to clone: clones share the connections and the known leader.
///
/// A client stays with the first cluster that it reaches, even after that cluster is restored from
/// a backup. It sends no call to a node of another cluster. If the endpoints lead only to another
/// cluster, as after a cluster was deleted and created again, calls fail with `WRONG_CLUSTER`:
/// connect a new client.
///
/// Each call returns a node's answer, or an [`Error`] once a node refuses it or
/// [`Options::deadline`] passes. A method's own "Errors" section lists only what is special to it.
#[derive(Debug, Clone)]
pub struct Client(Arc<SharedClient>);

#[derive(Debug)]
struct SharedClient {
    transport: ClientTransport,
    sessions: OpenSessions,
    closes: BackgroundCloses,
    /// The time of the last record write, as `record_order.rs` counts it.
    last_write_us: AtomicU64,
    trust_chain: TrustChainCache,
}

impl Client {
    /// Creates a client that tries `endpoints` in turn. It connects on first use.
    ///
    /// Call this within a tokio runtime, which then drives the connections. After that runtime has
    /// shut down, the first call in another runtime reconnects. While the first runtime is merely
    /// idle (a single-threaded runtime outside `block_on`), calls from other runtimes get no
    /// answer.
    ///
    /// # Errors
    /// Fails if there is no endpoint, or an endpoint cannot be used.
    pub fn connect(
        endpoints: impl IntoIterator<Item = Endpoint>,
        options: Options,
    ) -> Result<Self, Error> {
        let options = options.bounded();
        let pool = NodePool::new(endpoints.into_iter().collect(), options.clone())?;
        Ok(Self::over(Arc::new(pool), options))
    }

    /// Creates a client that uses `pool`. The keepalive task has a separate `Client`, so that the
    /// task does not keep the user's client alive.
    pub(crate) fn over(pool: Arc<NodePool>, options: Options) -> Self {
        Self(Arc::new(SharedClient {
            transport: ClientTransport::new(pool, options),
            sessions: OpenSessions::new(),
            closes: BackgroundCloses::default(),
            last_write_us: AtomicU64::new(0),
            trust_chain: TrustChainCache::default(),
        }))
    }

    /// Resolves the next time that a call has tried every endpoint without getting an answer, and
    /// returns the cause. The call keeps retrying until its deadline, because the nodes may be
    /// restarting. Use this to tell a person what is taking so long.
    pub fn unreachable(&self) -> impl Future<Output = Error> + Send + use<> {
        let mut reports = self.transport().unreachable.subscribe();
        async move {
            let changed = reports.changed().await.ok();
            let report = changed.and_then(|()| reports.borrow().clone());
            match report {
                Some(error) => error,
                None => std::future::pending().await,
            }
        }
    }

    /// Waits until the client has tried to reach the leader, at the address that the last answer
    /// gave for it. If the leader answers there, the next call goes to it. Calls need not wait for
    /// this, because any node forwards them. Use it to read the leader's own
    /// [`status`](Self::status).
    pub async fn find_leader(&self) {
        self.transport().pool().hint_checked().await;
    }

    /// Waits until the name of one endpoint is resolved, or all lookups have failed. Calls do this
    /// themselves. Use it before a time-out of your own that is too short for a slow name server.
    ///
    /// # Errors
    /// Fails if no name server answers within the deadline.
    pub async fn look_up_endpoints(&self) -> Result<(), Error> {
        self.transport().pool().look_up_endpoints().await
    }

    pub(crate) fn transport(&self) -> &ClientTransport {
        &self.0.transport
    }

    pub(crate) fn sessions(&self) -> &OpenSessions {
        &self.0.sessions
    }

    pub(crate) fn background_closes(&self) -> &BackgroundCloses {
        &self.0.closes
    }
}
