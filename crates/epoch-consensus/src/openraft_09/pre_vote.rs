//! Lets openraft campaign only when the protocol allows it. Pings stand in for a pre-vote.

use crate::Consensus;
use crate::protocol::election::Campaign;

impl Consensus {
    /// Never returns.
    pub(crate) async fn campaign(&self) {
        loop {
            let (campaign, pause) = self.protocol().campaign();
            let is_allowed = matches!(campaign, Campaign::Begin | Campaign::AfterTimeout);
            self.raft.runtime_config().elect(is_allowed);
            match campaign {
                Campaign::Begin => {
                    if let Err(error) = self.raft.trigger().elect().await {
                        tracing::debug!(%error, "no campaign");
                    }
                }
                Campaign::AskPeers => self.refresh_statuses(),
                Campaign::Wait | Campaign::AfterTimeout => {}
            }
            if is_allowed && self.protocol().may_initialize() {
                self.initialize_if_new().await;
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Initializes the cluster's log with the first voters, unless there is a log.
    async fn initialize_if_new(&self) {
        if !self.bootstrap.may_begin || !matches!(self.raft.is_initialized().await, Ok(false)) {
            return;
        }
        match self.raft.initialize(self.bootstrap.nodes.clone()).await {
            Ok(()) => tracing::info!("cluster initialized"),
            // Another node was first; its entries arrive by replication.
            Err(error) => tracing::debug!(%error, "not initialized here"),
        }
    }
}
