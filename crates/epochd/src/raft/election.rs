//! Decides when this node campaigns.
//!
//! Without a leader, openraft waits a random time so that candidates do not collide. Here voters
//! take turns by id instead, which ends most elections before the shortest such wait. If that elects
//! nobody, openraft's time-outs follow.

use std::time::Duration;

use super::Consensus;
use super::leader_transfer::{ASK_INTERVAL, end_leadership};
use super::liveness::{LEADER_LIVE, Vacancy};
use super::ping::PING_INTERVAL;
use super::types::{Vote, leadership};
use crate::clock;

/// The time between one voter's campaign and the next one's. An election takes less.
const TURN: Duration = Duration::from_millis(100);

impl Consensus {
    /// Campaigns once in each vacancy, when it is this node's turn, unless it has voted for another.
    /// After that openraft may, but only while a quorum has no leader. Never returns.
    pub(super) async fn campaign(&self) {
        loop {
            let (now, vacancy) = (clock::boot(), self.liveness.vacancy());
            let turn = vacancy.map_or(Duration::ZERO, |vacancy| self.turn(vacancy));
            let allowed = now >= turn && self.liveness.may_campaign();
            self.raft.runtime_config().elect(allowed);
            let is_turn = self.liveness.has_turn() && (turn..turn + self.lease).contains(&now);
            let mut pause = turn.checked_sub(now).unwrap_or(PING_INTERVAL);
            if is_turn && allowed {
                self.liveness.use_turn();
                if let Err(error) = self.raft.trigger().elect().await {
                    tracing::debug!(%error, "no campaign");
                }
            } else if is_turn {
                // The last pings may be too old to show that the others are ready.
                self.refresh_statuses();
                pause = ASK_INTERVAL;
            }
            if allowed && self.liveness.may_initialize() {
                self.initialize_if_new().await;
            }
            tokio::time::sleep(pause.min(PING_INTERVAL)).await;
        }
    }

    /// The boot time at which this node's turn begins.
    fn turn(&self, vacancy: Vacancy) -> Duration {
        let first = match vacancy {
            Vacancy::Start(quiet_until) => quiet_until,
            Vacancy::Silence(since) if self.liveness.is_leader_down() => since + LEADER_LIVE,
            // Another voter may have received the leader's last message up to one heartbeat later.
            Vacancy::Silence(since) => since + self.lease + self.heartbeat,
        };
        let before = u32::try_from(self.liveness.lower_candidates()).unwrap_or(u32::MAX);
        first + TURN.saturating_mul(before)
    }

    /// Lets `candidate` be elected within the lease of a leader that is down. No promise rests on
    /// that lease: it only protects a live leader from needless elections.
    pub(super) async fn end_dead_lease(&self, candidate: &Vote) -> Result<(), String> {
        let vote = self.raft.metrics().borrow().vote;
        let followed = leadership(vote.leader_id());
        let is_dead = self.liveness.is_leader_down() && !self.liveness.has_leader();
        if is_dead && vote.is_committed() && followed.term < candidate.leader_id().term {
            end_leadership(&self.raft, followed).await?;
        }
        Ok(())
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
}
