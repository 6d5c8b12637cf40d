//! Handing the leadership on without waiting for a dead leader to be given up.
//!
//! The leader lets the writes under way finish and holds back new ones, sees that its successor has
//! all of its log, ends its own leadership and tells the others that it has. The successor then
//! campaigns by the same rules as at any other time. If it does not win, an ordinary election
//! follows.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;
use epoch_core::NodeId;
use epoch_machine::Leadership;
use epoch_proto::raft::HandOverRequest;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::contact::{Contact, Unfit};
use super::network::{Line, Peers};
use super::types::{self, LeaderId, LogId, Raft, Vote};
use super::{Consensus, own_leadership};
use crate::addresses::Addresses;
use crate::clock;

/// A successor has so long to take in most of the log, while writes go on.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(2);
/// Writes wait for so long at most, until it is known who leads.
const HOLD_BACK_MAX: Duration = Duration::from_secs(1);
/// A successor campaigns within so long, or leaves it to an ordinary election. Well below the
/// shortest time in which one begins.
const CAMPAIGN_WITHIN: Duration = Duration::from_millis(200);
/// Between two rounds of asking the others whether they have a leader.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// Why nobody can be handed the leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoSuccessor {
    #[error("there is no node {0}")]
    Unknown(NodeId),
    #[error("node {0} is a learner, which has no vote")]
    Learner(NodeId),
    #[error("node {0} cannot lead now: {1}")]
    Unfit(NodeId, Unfit),
    #[error("there is no other voter that could lead now")]
    Nobody,
}

/// Why the leadership was not handed on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandOverError {
    #[error("this node does not lead")]
    NotLeader,
    /// The leadership goes on.
    #[error("node {0} does not catch up with the log; this node leads on")]
    Behind(NodeId),
    /// The leadership goes on.
    #[error("writes under way do not end; this node leads on")]
    Busy,
    /// There is an ordinary election.
    #[error("node {0} did not take the leadership over ({1}); the voters elect a leader")]
    NotTaken(NodeId, String),
}

impl Consensus {
    /// Who is to lead next: `wanted`, which may be this node, or else the fittest of the others.
    pub(crate) async fn successor(&self, wanted: Option<NodeId>) -> Result<NodeId, NoSuccessor> {
        let me = self.identity.me;
        let members = self.view_now().members;
        if let Some(node) = wanted {
            let member = members.get(&node).ok_or(NoSuccessor::Unknown(node))?;
            if !member.voter {
                return Err(NoSuccessor::Learner(node));
            }
            if node == me {
                return Ok(me);
            }
        }
        // What they last said may be half a second old, and they may have ended since.
        let asked = clock::boot();
        let others = members.iter().filter(|(node, _)| **node != me);
        let others = others.map(|(node, member)| self.peers.ask(*node, &member.addresses.peer));
        futures::future::join_all(others).await;
        if let Some(node) = wanted {
            let fit = self.contact.could_lead(node, asked);
            return fit
                .map(|()| node)
                .map_err(|why| NoSuccessor::Unfit(node, why));
        }
        let matched = self.raft.metrics().borrow().replication.clone();
        let matched = matched.unwrap_or_default();
        let candidates = members.iter().filter(|(node, member)| {
            member.voter && **node != me && self.contact.could_lead(**node, asked).is_ok()
        });
        let candidates = candidates.map(|(node, _)| Candidate {
            node: *node,
            matched: matched.get(node).copied().flatten().map(|id| id.index),
            is_tending: self.contact.is_tending_peer(*node),
        });
        fittest(candidates).ok_or(NoSuccessor::Nobody)
    }

    /// Hands this node's leadership on to another voter; who leads then, which is another one if
    /// that one was quicker.
    ///
    /// Runs to its end once begun, even if the returned future is dropped.
    pub(crate) async fn hand_over(&self, to: NodeId) -> Result<NodeId, HandOverError> {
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
        self.catches_up(to, CATCH_UP_WITHIN).await?;
        // From here on writes wait. Those that have begun come to their end first.
        let ends = Instant::now() + HOLD_BACK_MAX;
        let left = || ends.saturating_duration_since(Instant::now());
        let held_back = timeout(left(), self.writes.write()).await;
        let _held_back = held_back.map_err(|_elapsed| HandOverError::Busy)?;
        self.catches_up(to, left()).await?;
        if self.leading() != Some(leadership) {
            return Err(HandOverError::NotLeader);
        }
        let not_taken = |why: String| HandOverError::NotTaken(to, why);
        let taken = async {
            self.step_down(leadership).await;
            self.contact.leader_resigned();
            let mut metrics = self.raft.metrics();
            let ended = metrics.wait_for(|now| own_leadership(now) != Some(leadership));
            ended.await.map_err(|error| not_taken(error.to_string()))?;
            self.tell_successor(leadership, to)
                .await
                .map_err(|status| not_taken(status.message().to_owned()))?;
            let followed = metrics
                .wait_for(|now| now.current_term > leadership.term && now.current_leader.is_some());
            let followed = followed.await;
            let leader = followed.map(|now| now.current_leader);
            let leader = leader.map_err(|error| not_taken(error.to_string()))?;
            leader.ok_or_else(|| not_taken("nobody leads".to_owned()))
        };
        let taken = timeout(left(), taken).await;
        taken.unwrap_or_else(|_elapsed| Err(not_taken("it did not win in time".to_owned())))
    }

    /// Returns once a voter has all that is in this leader's log now.
    async fn catches_up(&self, node: NodeId, within: Duration) -> Result<(), HandOverError> {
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

    /// Tells all others that a leadership of this node has ended, and who is to lead next; that
    /// one's answer.
    async fn tell_successor(&self, leadership: Leadership, to: NodeId) -> Result<(), Status> {
        let members = self.view_now().members;
        let mut answer = Err(Status::not_found("it is no member"));
        let mut told: FuturesUnordered<_> = members
            .into_iter()
            .filter(|(node, _)| *node != self.identity.me)
            .map(|(node, member)| async move {
                let told = self.tell(node, &member.addresses, leadership, to);
                (node, told.await)
            })
            .collect();
        while let Some((node, said)) = told.next().await {
            if node == to {
                answer = said;
                break;
            }
        }
        answer
    }

    async fn tell(
        &self,
        node: NodeId,
        addresses: &Addresses,
        leadership: Leadership,
        to: NodeId,
    ) -> Result<(), Status> {
        let channel = self.peers.channel(node, &addresses.peer, Line::Peer);
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let request = HandOverRequest {
            envelope: Some(self.identity.envelope(node, Bytes::new())),
            term: leadership.term,
            to,
        };
        PeerServiceClient::new(channel).hand_over(request).await?;
        Ok(())
    }
}

/// A voter that could lead.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    node: NodeId,
    /// How much of the leader's log it has.
    matched: Option<u64>,
    /// Whether it is writing a snapshot or checkpoint, which keeps its disk busy.
    is_tending: bool,
}

fn fittest(candidates: impl Iterator<Item = Candidate>) -> Option<NodeId> {
    let fittest = candidates.max_by_key(|one| (!one.is_tending, one.matched, Reverse(one.node)));
    fittest.map(|one| one.node)
}

/// Has a node's core take a leadership for ended, its own or one that it follows; whether it did,
/// which it does not when it knows a later one.
///
/// This library offers no way to say so, and a leader in it never steps down by itself. So the core
/// is shown the lowest vote of the next term: of node 0, which does not exist, so that it is below
/// the vote of every leader of that term. It comes with an append, since while the leader's lease
/// lasts a request for its vote is refused. The entry that this append is to follow is in no log:
/// nothing is appended, nor cut off.
pub(super) async fn end_leadership(raft: &Raft, leadership: Leadership) -> Result<bool, String> {
    let request = AppendEntriesRequest {
        vote: Vote::new(leadership.term.saturating_add(1), 0),
        prev_log_id: Some(LogId::new(LeaderId::new(0, 0), u64::MAX)),
        entries: Vec::new(),
        leader_commit: None,
    };
    let response = raft.append_entries(request).await;
    let response = response.map_err(|error| error.to_string())?;
    Ok(matches!(response, AppendEntriesResponse::Conflict))
}

/// Campaigns as soon as this node may, which is once a quorum says that it has no leader.
pub(super) async fn campaign(raft: &Raft, contact: &Contact, peers: &Peers) -> Result<(), Status> {
    let ends = Instant::now() + CAMPAIGN_WITHIN;
    let (me, mut others) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow();
        (metrics.id, types::members(&metrics.membership_config))
    };
    others.remove(&me);
    loop {
        let mut asked: FuturesUnordered<_> = others
            .iter()
            .map(|(node, addresses)| peers.ask(*node, &addresses.peer))
            .collect();
        while let Some(()) = asked.next().await {
            if contact.may_campaign() {
                let campaigning = raft.trigger().elect().await;
                return campaigning.map_err(|error| Status::unavailable(error.to_string()));
            }
        }
        if Instant::now() >= ends {
            return Err(Status::unavailable("it may not campaign now"));
        }
        tokio::time::sleep(ASK_AGAIN_AFTER).await;
    }
}

#[cfg(test)]
mod tests {
    use openraft::raft::VoteRequest;

    use super::super::test_node::TestNode;
    use super::*;

    #[test]
    fn the_fittest_has_most_of_the_log_and_a_disk_at_rest() {
        let one = |node, matched, is_tending| Candidate {
            node,
            matched,
            is_tending,
        };
        let fittest_of = |candidates: &[Candidate]| fittest(candidates.iter().copied());
        assert_eq!(fittest_of(&[]), None);
        let (behind, ahead) = (one(1, Some(6), false), one(2, Some(7), false));
        assert_eq!(fittest_of(&[one(3, None, false), behind, ahead]), Some(2));
        assert_eq!(fittest_of(&[behind, one(2, Some(7), true)]), Some(1));
        assert_eq!(fittest_of(&[one(3, Some(7), false), ahead]), Some(2));
        assert_eq!(fittest_of(&[one(3, Some(7), true)]), Some(3), "or nobody");
    }

    #[tokio::test]
    async fn a_leadership_that_has_ended_keeps_no_vote_from_the_next() {
        let node = TestNode::start(2).await;
        let raft = &node.consensus.raft;
        let heartbeat = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        raft.append_entries(heartbeat).await.unwrap();
        let grants = async |vote| {
            let answer = raft.vote(VoteRequest::new(vote, None)).await;
            answer.unwrap().vote_granted
        };
        assert!(!grants(Vote::new(2, 3)).await, "the leader has its lease");
        let ended = Leadership { term: 1, node: 1 };
        assert_eq!(end_leadership(raft, ended).await, Ok(true));
        assert!(grants(Vote::new(2, 3)).await);
        assert_eq!(end_leadership(raft, ended).await, Ok(false), "it is old");
    }
}
