//! Extra heartbeats to followers that are receiving bulk data.
//!
//! While a snapshot or an append is in flight to a follower, openraft sends it nothing else. On a
//! slow network that outlasts both the follower's election time-out and the time a leader may go
//! unacknowledged. So such a follower gets heartbeats on another connection.
//!
//! Other followers get none: a leader whose disk hangs also sends nothing, and must lose its
//! leadership.

use std::collections::BTreeMap;

use epoch_core::NodeId;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::Consensus;
use crate::clock;
use crate::peers::link::{PeerLink, heartbeat};
use crate::timing::ANSWER_COUNTS_FOR;
use crate::types::Vote;

impl Consensus {
    /// Never returns.
    pub(crate) async fn send_heartbeats(&self) {
        let mut tick = clock::ticks(self.timing.heartbeat());
        let mut pending: BTreeMap<NodeId, AbortOnDropHandle<()>> = BTreeMap::new();
        loop {
            tick.tick().await;
            pending.retain(|_, sending| !sending.is_finished());
            let Some(leadership) = self.leading() else {
                pending.clear();
                continue;
            };
            let vote = Vote::new_committed(leadership.term, leadership.node);
            let lately = clock::boot().saturating_sub(self.timing.heartbeat() * 2);
            for (node, member) in self.other_members() {
                if pending.contains_key(&node)
                    || !self.peers.progress.is_sending(node)
                    || self.protocol().has_acknowledged(leadership, node, lately)
                {
                    continue;
                }
                let link = PeerLink::new(self.peers.clone(), node, member.addresses.peer);
                let sending = tokio::spawn(async move {
                    // `append` records the acknowledgement itself.
                    drop(timeout(ANSWER_COUNTS_FOR, link.append(heartbeat(vote, None))).await);
                });
                pending.insert(node, AbortOnDropHandle::new(sending));
            }
        }
    }
}
