//! Leader transfer: moves the leadership without waiting for an election time-out.
//!
//! The leader lets running writes finish and holds back new ones. Once the successor has its whole
//! log, it steps down and announces that. The successor campaigns at once, by the usual rules. If
//! it does not win, an ordinary election follows.
//!
//! A leader that has a slow disk, or cannot replicate, transfers the leadership by itself, and waits for no write.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::Leadership;
use epoch_proto::raft::HandOverRequest;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use futures::Stream;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};
use tonic::Status;

use crate::Consensus;
use crate::clock;
use crate::peers::network::Traffic;
use crate::protocol::CannotLead;
use crate::timing::{ASK_INTERVAL, ASK_WITHIN, CAMPAIGN_WITHIN, CATCH_UP_WITHIN, HOLD_BACK_MAX};
use crate::view::{Member, own_leadership};

/// Why there is no node to transfer the leadership to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum NoSuccessor {
    #[error("there is no node {0}")]
    Unknown(NodeId),
    #[error("node {0} is a learner, which has no vote")]
    Learner(NodeId),
    #[error("node {0} cannot lead now: {1}")]
    CannotLead(NodeId, CannotLead),
    #[error("there is no other voter that could lead now")]
    Nobody,
}

/// Why the leadership was not transferred.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum HandOverError {
    #[error("this node does not lead")]
    NotLeader,
    #[error("node {0} did not catch up with the log; this node remains the leader")]
    Behind(NodeId),
    #[error("running writes did not finish in time; this node remains the leader")]
    Busy,
    #[error("node {0} did not take the leadership over ({1}); the voters elect a leader")]
    NotTaken(NodeId, String),
}

impl Consensus {
    /// Chooses the next leader: `wanted`, which may be this node, or else the best other voter.
    pub async fn successor(&self, wanted: Option<NodeId>) -> Result<NodeId, NoSuccessor> {
        let me = self.identity.me;
        let mut members = self.view_now().members;
        if let Some(node) = wanted {
            let member = members.get(&node).ok_or(NoSuccessor::Unknown(node))?;
            if !member.voter {
                return Err(NoSuccessor::Learner(node));
            }
            if node == me {
                return Ok(me);
            }
        }
        // The last answers may be half a second old, and a peer may have died since.
        let asked = clock::boot();
        members.remove(&me);
        let within = ASK_WITHIN + self.protocol().round_trip();
        let _all_have_answered = timeout(within, self.ask_all(&members).count()).await;
        if let Some(node) = wanted {
            let fit = self.could_lead(node, asked);
            return fit
                .map(|()| node)
                .map_err(|why| NoSuccessor::CannotLead(node, why));
        }
        let progress = self.progress().unwrap_or_default();
        let candidates = members
            .iter()
            .filter(|(node, member)| member.voter && self.could_lead(**node, asked).is_ok());
        let candidates = candidates.map(|(node, _)| {
            let reports = self.peers.reports.lock();
            let answer = reports.last_answer(*node);
            SuccessorCandidate {
                node: *node,
                matched: progress.matched.get(node).copied(),
                lags: reports.is_stalled(*node) || !progress.is_caught_up(*node),
                failures: answer.map_or(0, |it| it.failed_leaderships),
                is_saving: reports.is_saving(*node),
            }
        });
        best_successor(candidates).ok_or(NoSuccessor::Nobody)
    }

    /// Transfers the leadership to `to`. Returns the new leader, which is another voter if that one
    /// campaigned first. Runs to completion even if the returned future is dropped.
    pub async fn hand_over(&self, to: NodeId) -> Result<NodeId, HandOverError> {
        let this = self.clone();
        let handing = tokio::spawn(async move { this.hand_over_now(to).await });
        let not_taken =
            |error: tokio::task::JoinError| Err(HandOverError::NotTaken(to, error.to_string()));
        let handed = handing.await.unwrap_or_else(not_taken);
        let node = self.identity.me;
        match &handed {
            Ok(leader) => tracing::info!(node, leader, "the leadership was handed on"),
            Err(error) => tracing::warn!(node, %error, "the leadership was not handed on"),
        }
        handed
    }

    async fn hand_over_now(&self, to: NodeId) -> Result<NodeId, HandOverError> {
        let leadership = self.leading().ok_or(HandOverError::NotLeader)?;
        // Those errors say that this node remains the leader, which another transfer may have changed.
        let unless_deposed = |error| match self.leading() == Some(leadership) {
            true => error,
            false => HandOverError::NotLeader,
        };
        let caught_up = self.wait_for_catch_up(to, self.stretch(CATCH_UP_WITHIN));
        caught_up.await.map_err(unless_deposed)?;
        // From here on new writes wait. Running ones finish first.
        let ends = Instant::now() + self.stretch(HOLD_BACK_MAX);
        let left = || ends.saturating_duration_since(Instant::now());
        let held_back = timeout(left(), self.writes.write()).await;
        let _held_back = held_back.map_err(|_elapsed| unless_deposed(HandOverError::Busy))?;
        let caught_up = self.wait_for_catch_up(to, left());
        caught_up.await.map_err(unless_deposed)?;
        if self.leading() != Some(leadership) {
            return Err(HandOverError::NotLeader);
        }
        let not_taken = |why: String| HandOverError::NotTaken(to, why);
        let taken = async {
            self.step_down(leadership).await;
            let mut metrics = self.raft.metrics();
            let ended = metrics.wait_for(|now| own_leadership(now) != Some(leadership));
            ended.await.map_err(|error| not_taken(error.to_string()))?;
            self.announce_successor(leadership, to)
                .await
                .map_err(|status| not_taken(status.message().to_owned()))?;
            let elected = metrics
                .wait_for(|now| now.current_term > leadership.term && now.current_leader.is_some());
            let elected = elected.await;
            let leader = elected.map(|now| now.current_leader);
            let leader = leader.map_err(|error| not_taken(error.to_string()))?;
            leader.ok_or_else(|| not_taken("nobody leads".to_owned()))
        };
        let taken = timeout(left(), taken).await;
        taken.unwrap_or_else(|_elapsed| Err(not_taken("it did not win in time".to_owned())))
    }

    /// Ends a leadership that another voter should have: this node's disk is slow, it cannot replicate, or it
    /// has removed itself. Never returns.
    pub(crate) async fn resign_when_due(&self) {
        let (node, mut tick) = (self.identity.me, clock::ticks(self.timing.heartbeat()));
        loop {
            tick.tick().await;
            let Some(leadership) = self.leading().filter(|it| self.may_lead(*it)) else {
                continue;
            };
            let view = self.view_now();
            if !view.members.contains_key(&node) && view.applied >= view.membership {
                self.step_down(leadership).await;
            } else if let Some(why) = self.why_resign(leadership)
                && let Ok(to) = self.successor(None).await
            {
                let flush_ms = clock::ms(self.protocol().own_flush());
                tracing::warn!(
                    node,
                    to,
                    flush_ms,
                    "this leader gives up its leadership: {why}"
                );
                self.protocol().give_up(leadership);
                // If this fails, an ordinary election follows.
                drop(self.announce_successor(leadership, to).await);
            }
        }
    }

    fn why_resign(&self, leadership: Leadership) -> Option<&'static str> {
        let (counted, progress) = (*self.peers.log.counted.borrow(), self.peers.progress.all());
        let mut protocol = self.protocol();
        let stuck = protocol.judge_work(leadership, counted, &progress);
        stuck.or(protocol
            .has_slow_disk()
            .then_some("its disk is slow, and others are faster"))
    }

    /// Waits until `node` has every entry that is in this leader's log now.
    async fn wait_for_catch_up(&self, node: NodeId, within: Duration) -> Result<(), HandOverError> {
        let mut metrics = self.raft.metrics();
        let last = metrics.borrow().last_log_index;
        let reached = metrics.wait_for(|now| {
            let matched = now.replication.as_ref().and_then(|all| all.get(&node));
            matched.is_some_and(|matched| matched.map(|id| id.index) >= last)
        });
        match timeout(within, reached).await {
            Ok(Ok(_reached)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(HandOverError::Behind(node)),
        }
    }

    /// Announces the end of `leadership` and the successor `to` to all peers. Returns as soon as
    /// the successor has answered.
    async fn announce_successor(&self, leadership: Leadership, to: NodeId) -> Result<(), Status> {
        let announce = |(node, member): (NodeId, Member)| async move {
            let request = HandOverRequest {
                envelope: Some(self.envelope(node)),
                term: leadership.term,
                to,
            };
            let answer = match self.channel(node, &member.addresses.peer, Traffic::Peer) {
                Ok(channel) => PeerServiceClient::new(channel).hand_over(request).await,
                Err(error) => Err(Status::unavailable(error.to_string())),
            };
            (node, answer)
        };
        let mut calls: FuturesUnordered<_> =
            self.other_members().into_iter().map(announce).collect();
        while let Some((node, answer)) = calls.next().await {
            if node == to {
                return answer.map(drop);
            }
        }
        Err(Status::not_found("it is not a member"))
    }

    /// Handles that announcement on a follower. The successor campaigns as soon as a quorum reports
    /// that it has no leader.
    pub(crate) async fn take_over(&self, ended: Leadership, to: NodeId) -> Result<(), Status> {
        if !self.protocol().on_resignation(ended) {
            return Err(Status::failed_precondition("there is a later leadership"));
        }
        if to != self.identity.me {
            return Ok(());
        }
        let ends = Instant::now() + self.stretch(CAMPAIGN_WITHIN);
        let others = self.other_members();
        loop {
            let mut answers = self.ask_all(&others);
            while let Some(()) = answers.next().await {
                self.refresh_protocol();
                if self.protocol().may_campaign() {
                    self.protocol().on_campaign();
                    let campaigning = self.raft.trigger().elect().await;
                    return campaigning.map_err(|error| Status::unavailable(error.to_string()));
                }
            }
            if Instant::now() >= ends {
                return Err(Status::unavailable("it may not campaign now"));
            }
            tokio::time::sleep(ASK_INTERVAL).await;
        }
    }

    /// Asks the members for their status concurrently. Yields once for each answer or failure.
    fn ask_all(&self, members: &BTreeMap<NodeId, Member>) -> impl Stream<Item = ()> + Unpin {
        let asking = members.iter();
        let asking = asking.map(|(node, member)| self.ask_status(*node, &member.addresses.peer));
        asking.collect::<FuturesUnordered<_>>()
    }
}

/// A voter that could lead.
#[derive(Debug, Clone, Copy)]
struct SuccessorCandidate {
    node: NodeId,
    /// The last log index that it is known to have.
    matched: Option<u64>,
    /// Whether it is stalled, or far behind.
    lags: bool,
    /// Its failed leaderships in a row. A node that cannot replicate may be a good follower, and would be
    /// chosen again and again.
    failures: u32,
    /// Whether it is writing a snapshot or checkpoint, which keeps its disk busy.
    is_saving: bool,
}

fn best_successor(candidates: impl Iterator<Item = SuccessorCandidate>) -> Option<NodeId> {
    let best = candidates.min_by_key(|one| {
        let doubts = (one.lags, one.failures, one.is_saving);
        (doubts, Reverse(one.matched), one.node)
    });
    best.map(|one| one.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_successor_has_not_failed_and_has_an_idle_disk_and_the_longest_log() {
        let one = |node, matched, is_saving| SuccessorCandidate {
            node,
            matched,
            lags: false,
            failures: 0,
            is_saving,
        };
        let best_of =
            |candidates: &[SuccessorCandidate]| best_successor(candidates.iter().copied());
        assert_eq!(best_of(&[]), None);
        let (behind, ahead) = (one(1, Some(6), false), one(2, Some(7), false));
        assert_eq!(best_of(&[one(3, None, false), behind, ahead]), Some(2));
        assert_eq!(best_of(&[behind, one(2, Some(7), true)]), Some(1));
        assert_eq!(best_of(&[one(3, Some(7), false), ahead]), Some(2));
        assert_eq!(best_of(&[one(3, Some(7), true)]), Some(3), "or nobody");
        let (mut failed, mut lagging) = (ahead, behind);
        (failed.failures, lagging.lags) = (1, true);
        assert_eq!(best_of(&[one(3, Some(6), true), failed]), Some(3));
        assert_eq!(best_of(&[lagging, failed]), Some(2));
    }
}
