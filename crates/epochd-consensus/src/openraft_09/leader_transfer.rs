//! Leader transfer: moves the leadership without waiting for an election time-out.
//!
//! The leader lets running writes finish and holds back new ones. Once the successor has the whole log,
//! the leader steps down and announces that it has done so. The successor campaigns at once, by the
//! usual rules. If it does not win, an ordinary election follows.
//!
//! Invariant: the old leader stops sending under its leadership before it announces the end of that
//! leadership. The announcement ends the leader's lease at the followers, and the successor counts only
//! voters that report no leader. It still needs a quorum of votes, so a failed transfer costs time, but
//! never a committed entry.
//!
//! A leader that has a slow disk, or cannot replicate, starts a transfer by itself, without waiting
//! for running writes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::raft::HandOverRequest;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use epochd_machine::Leadership;
use futures::Stream;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::Status;

use crate::peers::network::Traffic;
use crate::protocol::CannotLead;
use crate::protocol::stuck::Unreplicated;
use crate::timing::{
    CAMPAIGN_WITHIN, CATCH_UP_WITHIN, HOLD_BACK_MAX, STATUS_POLL_INTERVAL, STATUS_WITHIN,
};
use crate::types::Member;
use crate::view::own_leadership;
use crate::{Consensus, clock};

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

/// Why the successor does not lead, after this node has stepped down.
#[derive(Debug, thiserror::Error)]
enum TakeOverError {
    #[error(transparent)]
    RaftStopped(#[from] watch::error::RecvError),
    #[error("{}", .0.message())]
    Announcement(#[from] Status),
    #[error("nobody leads")]
    NoLeader,
    #[error("it did not win in time")]
    TimedOut,
}

/// Why a leader transfers its leadership by itself.
#[derive(Debug, Clone, Copy, thiserror::Error)]
enum ResignReason {
    #[error(transparent)]
    Stuck(Unreplicated),
    #[error("its disk is slow, and others are faster")]
    SlowDisk,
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
        // Ask for fresh statuses: the last answers may be half a second old, and a peer may have
        // died since.
        let asked = clock::boot();
        members.remove(&me);
        let within = STATUS_WITHIN + self.protocol().round_trip();
        let _all_have_answered = timeout(within, self.request_statuses(&members).count()).await;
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
            let lags = !self.is_caught_up(*node);
            let reports = self.peers.reports.lock();
            let answer = reports.last_answer(*node);
            SuccessorCandidate {
                node: *node,
                matched: progress.matched.get(node).copied(),
                lags,
                failures: answer.map_or(0, |answer| answer.failed_leaderships),
                is_saving: reports.is_saving(*node),
            }
        });
        best_successor(candidates).ok_or(NoSuccessor::Nobody)
    }

    /// Transfers the leadership to `to`. Returns the new leader, which may differ from `to` if another
    /// voter campaigned first. Runs to completion even if the returned future is dropped.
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
        // The errors `Behind` and `Busy` tell the caller that this node is still the leader. So return
        // `NotLeader` instead if a concurrent transfer has deposed this node.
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
        let electing = timeout(left(), self.step_down_for(leadership, to)).await;
        let elected = electing.unwrap_or(Err(TakeOverError::TimedOut));
        elected.map_err(|why| HandOverError::NotTaken(to, why.to_string()))
    }

    /// Ends `leadership`, asks `successor` to campaign, and returns the next leader.
    async fn step_down_for(
        &self,
        leadership: Leadership,
        successor: NodeId,
    ) -> Result<NodeId, TakeOverError> {
        self.step_down(leadership).await;
        let mut metrics = self.raft.metrics();
        let ended = metrics.wait_for(|now| own_leadership(now) != Some(leadership));
        ended.await?;
        self.announce_successor(leadership, successor).await?;
        let elected = metrics
            .wait_for(|now| now.current_term > leadership.term && now.current_leader.is_some());
        let leader = elected.await?.current_leader;
        leader.ok_or(TakeOverError::NoLeader)
    }

    /// Resigns whenever another voter should lead instead: if this node's disk is slow, if it
    /// cannot replicate, or if it has removed itself. Never returns.
    pub(crate) async fn resign_when_due(&self) {
        let node = self.identity.me;
        let mut tick = clock::ticks(self.timing.heartbeat());
        loop {
            tick.tick().await;
            let Some(leadership) = self.leading().filter(|own| self.may_lead(*own)) else {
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

    fn why_resign(&self, leadership: Leadership) -> Option<ResignReason> {
        let raft_committed = *self.peers.log.raft_committed.borrow();
        let progress = self.peers.progress.all();
        let mut protocol = self.protocol();
        if let Some(unreplicated) = protocol.check_stuck(leadership, raft_committed, &progress) {
            return Some(ResignReason::Stuck(unreplicated));
        }
        protocol.has_slow_disk().then_some(ResignReason::SlowDisk)
    }

    /// Waits until `node` is caught up, and has every entry that is in this leader's log now. Storing
    /// the entries is not enough, because after a restart the node may need a long time to apply them.
    async fn wait_for_catch_up(&self, node: NodeId, within: Duration) -> Result<(), HandOverError> {
        let mut metrics = self.raft.metrics();
        let last = metrics.borrow().last_log_index;
        let reached = metrics.wait_for(|now| {
            let matched = now.replication.as_ref().and_then(|all| all.get(&node));
            matched.is_some_and(|matched| matched.map(|id| id.index) >= last)
        });
        let caught_up = async {
            while !self.is_caught_up(node) {
                tokio::time::sleep(STATUS_POLL_INTERVAL).await;
            }
            reached.await
        };
        match timeout(within, caught_up).await {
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

    /// Handles, on a follower, a leader's announcement that it has stepped down in favour of `to`.
    /// The successor campaigns as soon as a quorum reports that it has no leader.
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
            let mut answers = self.request_statuses(&others);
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
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// Requests the members' statuses concurrently. Yields once for each answer or failure.
    fn request_statuses(
        &self,
        members: &BTreeMap<NodeId, Member>,
    ) -> impl Stream<Item = ()> + Unpin {
        let requests = members.iter();
        let requests =
            requests.map(|(node, member)| self.request_status(*node, &member.addresses.peer));
        requests.collect::<FuturesUnordered<_>>()
    }
}

/// A voter that could lead.
#[derive(Debug, Clone, Copy)]
struct SuccessorCandidate {
    node: NodeId,
    /// The last log index that the voter is known to have.
    matched: Option<u64>,
    /// Whether the voter is behind, that is, not caught up.
    lags: bool,
    /// How many of the voter's leaderships in a row have failed. Without this count, a node that
    /// follows well but cannot replicate as leader would be chosen again and again.
    failures: u32,
    /// Whether the voter is writing a snapshot or the state cache, which keeps its disk busy.
    is_saving: bool,
}

fn best_successor(candidates: impl Iterator<Item = SuccessorCandidate>) -> Option<NodeId> {
    let best = candidates.min_by_key(|candidate| {
        let drawbacks = (candidate.lags, candidate.failures, candidate.is_saving);
        (drawbacks, Reverse(candidate.matched), candidate.node)
    });
    best.map(|candidate| candidate.node)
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
        let behind = one(1, Some(6), false);
        let ahead = one(2, Some(7), false);
        assert_eq!(best_of(&[one(3, None, false), behind, ahead]), Some(2));
        assert_eq!(best_of(&[behind, one(2, Some(7), true)]), Some(1));
        assert_eq!(best_of(&[one(3, Some(7), false), ahead]), Some(2));
        assert_eq!(best_of(&[one(3, Some(7), true)]), Some(3), "or nobody");
        let mut failed = ahead;
        let mut lagging = behind;
        failed.failures = 1;
        lagging.lags = true;
        assert_eq!(best_of(&[one(3, Some(6), true), failed]), Some(3));
        assert_eq!(best_of(&[lagging, failed]), Some(2));
    }
}
