//! The first lookup of the endpoints' names.
//!
//! A name server that does not answer delays a lookup by 5 s, which must not count against a node.
//! So the names are looked up before the first try's time-out starts, and before the first lease
//! starts. All names are looked up at once, so that a later failover needs no name server.

use std::sync::atomic::Ordering;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::NodePool;
use crate::error::Error;

impl NodePool {
    /// Waits until one endpoint has an address. If all lookups fail, this still succeeds, and the
    /// call's tries report the cause.
    pub(crate) async fn look_up_endpoints(&self) -> Result<(), Error> {
        let options = &self.connector.options;
        if self.has_address.load(Ordering::Relaxed) || options.connector.is_some() {
            return Ok(());
        }
        let resolver = &self.connector.resolver;
        let lookups = self
            .endpoints()
            .map(|endpoint| resolver.resolve(endpoint.authority()));
        let mut lookups: JoinSet<_> = lookups.collect();
        let first_address = async {
            while let Some(found) = lookups.join_next().await {
                if matches!(found, Ok(Ok(_))) {
                    return self.has_address.store(true, Ordering::Relaxed);
                }
            }
        };
        let deadline = options.deadline;
        // Box this future, because it would otherwise enlarge every call's future.
        Box::pin(timeout(deadline, first_address))
            .await
            .map_err(|_elapsed| {
                let names = self.authorities();
                let message = format!("no name server answered for {names} within {deadline:?}");
                Error::unavailable(None, message).with_next_step(
                    "check the name servers in /etc/resolv.conf, or raise the deadline",
                )
            })
    }
}
