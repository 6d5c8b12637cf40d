//! The task that starts elections. Pings replace Raft's pre-vote.
//!
//! Invariant: a node raises its term to campaign only when `protocol/election.rs` allows it. With
//! openraft's own election timer, a partitioned node would keep raising its term, and depose a
//! healthy leader when it returns.

use crate::protocol::election::Campaign;
use crate::timing::PING_INTERVAL;
use crate::{Consensus, clock};

impl Consensus {
    /// Checks the election timer, and campaigns when it is this node's turn. Never returns.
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
                Campaign::PollPeers => self.refresh_statuses(),
                Campaign::Wait => {}
            }
            match pause {
                PING_INTERVAL => clock::next_tick(pause).await,
                _ => tokio::time::sleep(pause).await,
            }
        }
    }
}
