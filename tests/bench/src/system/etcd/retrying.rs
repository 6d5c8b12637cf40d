//! A client of all etcd nodes. Like etcd's own client, it sends each call to the next node in turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use tonic::{Code, Status};

use super::connection::EtcdConnection;
use super::messages::TxnResponse;
use crate::system::grpc::Channel;
use crate::system::{Connection as _, RetryingClient};

/// The pause after every node has failed once. etcd's own client uses the same pause.
const BACKOFF: Duration = Duration::from_millis(25);

#[derive(Clone)]
pub(crate) struct RoundRobin {
    addresses: Arc<[String]>,
    calls: Arc<AtomicUsize>,
}

/// Makes one try on a new connection, so that a node is used as soon as it is back.
async fn try_once(address: &str, lease: i64, keys: &[String]) -> Result<TxnResponse> {
    let mut node = EtcdConnection::over(Channel::connect(address).await?);
    node.create(lease, keys).await
}

/// Whether a retry may succeed. An error without a status means a broken connection, and etcd
/// reports a dropped proposal with the code `Unknown`.
fn is_transient(error: &anyhow::Error) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Unavailable, Unknown};
    let code = error.downcast_ref().map(Status::code);
    matches!(
        code,
        None | Some(Unavailable | DeadlineExceeded | Unknown | Cancelled)
    )
}

impl RetryingClient for RoundRobin {
    type Session = i64;

    fn connect(addresses: &[String]) -> Result<Self> {
        Ok(Self {
            addresses: addresses.into(),
            calls: Arc::default(),
        })
    }

    async fn acquire(&self, lease: &i64, scope: String) -> Result<()> {
        let first = self.calls.fetch_add(1, Ordering::Relaxed);
        let keys = [scope];
        let nodes = self.addresses.len();
        let mut failures = 0;
        loop {
            match try_once(&self.addresses[(first + failures) % nodes], *lease, &keys).await {
                Ok(answer) => {
                    // Only this call uses the key. So if the key exists, an earlier try must have
                    // created it.
                    ensure!(answer.succeeded || failures > 0, "a new key exists");
                    return Ok(());
                }
                Err(error) if is_transient(&error) => failures += 1,
                Err(error) => return Err(error),
            }
            if failures.is_multiple_of(nodes) {
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }
}
