//! Pings the peers, and decides when this node campaigns.
//!
//! After a dead leader's lease, openraft waits a random time so that candidates do not collide.
//! Here voters take turns by id instead, which ends most elections before the shortest such wait.
//! If that elects nobody, openraft's time-outs follow.

use std::time::Duration;

use super::{Consensus, ticks};
use crate::clock;

const PING_INTERVAL: Duration = Duration::from_millis(100);
/// The time between one voter's campaign and the next one's. An election takes less.
const TURN: Duration = Duration::from_millis(100);

impl Consensus {
    /// Pings all members, and lets openraft campaign only while a quorum has no leader. Never
    /// returns.
    pub(super) async fn ping_and_campaign(&self) {
        let mut tick = ticks(PING_INTERVAL);
        let (mut campaigning, mut tried) = (false, None);
        loop {
            tick.tick().await;
            let view = self.view_now();
            self.liveness.set_voters(view.voters);
            for (peer, member) in view.members {
                if peer != self.identity.me {
                    let this = self.clone();
                    tokio::spawn(async move { this.ping(peer, &member.addresses.peer).await });
                }
            }
            let allowed = self.liveness.may_campaign();
            if allowed != campaigning {
                campaigning = allowed;
                tracing::debug!(allowed, "campaigning");
                self.raft.runtime_config().elect(allowed);
            }
            if allowed {
                self.campaign_in_turn(&mut tried).await;
                if self.liveness.may_initialize() {
                    self.initialize_if_new().await;
                }
            }
        }
    }

    /// Initializes the cluster's log with the seed's voters, unless there is a log.
    async fn initialize_if_new(&self) {
        if !self.seed.may_begin() || !matches!(self.raft.is_initialized().await, Ok(false)) {
            return;
        }
        match self.raft.initialize(self.seed.nodes.clone()).await {
            Ok(()) => tracing::info!("cluster initialized"),
            // Another node was first; its entries arrive by replication.
            Err(error) => tracing::debug!(%error, "not initialized here"),
        }
    }

    /// Campaigns if the last leader is gone and it is this node's turn. `tried` holds the time of
    /// that leader's last message, so that there is one such campaign for each leader.
    async fn campaign_in_turn(&self, tried: &mut Option<Duration>) {
        let Some(last_leader_message) = self.liveness.last_leader_message() else {
            return;
        };
        let turn = u32::try_from(self.liveness.lower_candidates()).unwrap_or(u32::MAX);
        // Another voter may have received the leader's last message up to one heartbeat later.
        let begin = last_leader_message + self.lease + self.heartbeat + TURN.saturating_mul(turn);
        let now = clock::boot();
        if *tried == Some(last_leader_message) || now < begin || now > begin + self.lease {
            return;
        }
        *tried = Some(last_leader_message);
        if let Err(error) = self.raft.trigger().elect().await {
            tracing::debug!(%error, "no campaign");
        }
    }
}
