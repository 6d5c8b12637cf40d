//! Starts a campaign when the protocol says so. openraft's election timer is off, and pings stand in
//! for a pre-vote.

use crate::protocol::election::Campaign;
use crate::timing::PING_INTERVAL;
use crate::{Consensus, clock};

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
                    if self.bootstrap.may_begin && self.protocol().may_initialize() {
                        self.initialize().await;
                    }
                }
                Campaign::AskPeers => self.refresh_statuses(),
                Campaign::Wait => {}
            }
            match pause {
                PING_INTERVAL => clock::next_tick(pause).await,
                _ => tokio::time::sleep(pause).await,
            }
        }
    }
}
