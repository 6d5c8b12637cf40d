//! Everything between a call and a node: endpoints, credentials, connections, leader following and
//! retries. It knows nothing of sessions.

pub(crate) mod batch;
mod call;
pub(crate) mod channel;
pub(crate) mod connector;
mod dialer;
pub(crate) mod endpoint;
mod greeting;
pub(crate) mod options;
pub(crate) mod pool;
pub(crate) mod retry;
pub(crate) mod status;
mod tcp;
pub(crate) mod tls;
pub(crate) mod token;
pub(crate) mod tries;
pub(crate) mod unary;

use std::sync::{Arc, Mutex};

use tokio::runtime::Handle;
use tokio::sync::watch;

use self::options::Options;
use self::pool::NodePool;
use crate::error::Error;
use crate::sync::lock;

/// A client's connections to its cluster.
#[derive(Debug)]
pub(crate) struct ClientTransport {
    pool: Mutex<Arc<NodePool>>,
    pub(crate) options: Options,
    /// The cause of the last call that reached no node.
    pub(crate) unreachable: watch::Sender<Option<Error>>,
}

impl ClientTransport {
    pub(crate) fn new(pool: Arc<NodePool>, options: Options) -> Self {
        Self {
            pool: Mutex::new(pool),
            options,
            unreachable: watch::Sender::new(None),
        }
    }

    /// Returns the pool. If the pool's runtime has shut down, this first reconnects it in the
    /// current runtime.
    pub(crate) fn pool(&self) -> Arc<NodePool> {
        let mut pool = lock(&self.pool);
        if pool.runtime_has_ended() && Handle::try_current().is_ok() {
            *pool = pool.reconnect();
        }
        Arc::clone(&pool)
    }

    /// Returns the pool as it is, even if its runtime has shut down.
    pub(crate) fn last_pool(&self) -> Arc<NodePool> {
        Arc::clone(&lock(&self.pool))
    }
}
