//! Starts a campaign when the protocol says so. openraft's election timer is off, and pings stand in
//! for a pre-vote.

use crate::Consensus;
use crate::protocol::election::Campaign;

impl Consensus {
    /// Never returns.
    pub(crate) async fn campaign(&self) {
        loop {
            self.refresh_protocol();
            let (campaign, pause) = self.protocol().campaign();
            match campaign {
                Campaign::Begin => {
                    if let Err(error) = self.raft.trigger().elect().await {
                        tracing::debug!(%error, "no campaign");
                    }
                    if self.protocol().may_initialize() {
                        self.initialize_if_new().await;
                    }
                }
                Campaign::AskPeers => self.refresh_statuses(),
                Campaign::Wait => {}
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
