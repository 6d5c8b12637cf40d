//! Heartbeats and leadership checks that wait for no disk.
//!
//! openraft's core task blocks during each flush, on the leader and on its followers. It also sends a
//! follower nothing else during an append or a snapshot. With openraft's own heartbeats, a slow disk
//! would look like a dead node, and cause elections. So this module sends the heartbeats instead. The
//! leader does not wait for the previous answer, and a follower answers without involving its core
//! task.
//!
//! Invariant: a follower bypasses its core only if the core would accept the heartbeat too: its
//! latest vote and the vote on its disk both name that leader, and its disk has the entry that the
//! heartbeat refers to. Otherwise it could confirm a leader after voting for the next one, and that
//! leader would serve stale reads.

use std::sync::Arc;

use epoch_core::NodeId;
use epochd_machine::Leadership;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::raft::AppendEntriesResponse;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::openraft_09::step_down::inject_vote;
use crate::peers::link::PeerLink;
use crate::timing::SILENCE_AFTER;
use crate::type_config::{AppendRequest, heartbeat};
use crate::types::{self, LeaderId, NOBODY, Vote};
use crate::{ClusterView, Consensus, clock};

/// At most this many heartbeats wait for a follower's core. More would add nothing, because each
/// supersedes the earlier ones.
pub(crate) const WAITING_HEARTBEATS_MAX: usize = 8;

impl Consensus {
    /// While this node leads, sends heartbeats at each tick and when its vote changes. Never
    /// returns.
    pub(crate) async fn send_heartbeats(&self) {
        let mut tick = clock::ticks(self.timing.heartbeat());
        let mut votes = self.peers.log.vote.subscribe();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                _ = votes.changed() => {}
            }
            self.refresh_protocol();
            self.announce_commit();
        }
    }

    /// Sends the commit index to the followers now, in a round of heartbeats. Does nothing on a
    /// follower.
    pub fn announce_commit(&self) {
        let vote = *self.peers.log.vote.borrow();
        let own =
            vote.filter(|vote| vote.is_committed() && vote.leader_id().node_id == self.identity.me);
        if let Some(vote) = own {
            let leadership = types::leadership(vote.leader_id());
            if self.may_lead(leadership) {
                let committed = self.peers.log.committed();
                self.protocol().on_commit(vote.leader_id(), committed);
            }
            drop(self.send_round(leadership, &self.view_now(), |_| true));
        }
    }

    /// Whether a quorum acknowledges heartbeats that are sent after this call.
    pub(crate) async fn confirm_with_quorum(&self, leadership: Leadership) -> bool {
        let view = self.view_now();
        let asked = clock::boot();
        let mut round = self.send_round(leadership, &view, |node| view.voters.contains(node));
        let has_quorum = || {
            let protocol = self.protocol();
            view.voters.has_majority(|voter| {
                voter == self.identity.me || protocol.has_acknowledged(leadership, voter, asked)
            })
        };
        while !has_quorum() {
            if round.next().await.is_none() {
                return false;
            }
        }
        true
    }

    /// Sends one heartbeat to each chosen member. The heartbeats are still sent if the result is
    /// dropped.
    fn send_round(
        &self,
        leadership: Leadership,
        view: &ClusterView,
        is_chosen: impl Fn(NodeId) -> bool,
    ) -> FuturesUnordered<JoinHandle<()>> {
        let vote = Vote::new_committed(leadership.term, leadership.node);
        let matched = self.raft.metrics().borrow().replication.clone();
        let members = view.members.iter();
        let members = members.filter(|(node, _)| **node != self.identity.me && is_chosen(**node));
        let sending = members.map(|(node, member)| {
            // A restarted follower applies nothing until an append names an entry that the follower
            // has, so each heartbeat names one. That entry must be from this leadership: if it were an
            // earlier leader's, the follower could not answer without waiting for openraft's core.
            let last = matched.as_ref().and_then(|all| *all.get(node)?);
            let last = last.filter(|last| last.leader_id == *vote.leader_id());
            let link = PeerLink::new(self.peers.clone(), *node, member.addresses.peer.clone());
            let raft = self.raft.clone();
            tokio::spawn(async move {
                // `append` records the acknowledgement itself.
                let answer = timeout(SILENCE_AFTER, link.append(heartbeat(vote, last))).await;
                if let Ok(Ok(AppendEntriesResponse::HigherVote(higher))) = answer {
                    // Adopt the higher vote's term, so that this node's next campaign outranks that
                    // vote.
                    drop(inject_vote(&raft, LeaderId::new(higher.leader_id().term, NOBODY)).await);
                }
            })
        });
        sending.collect()
    }

    /// Whether a heartbeat can be accepted without waiting for openraft's core. If the heartbeat
    /// has a new vote or commit index, it is also passed to the core in the background.
    pub(crate) fn accept_without_core(&self, append: &AppendRequest) -> bool {
        let log = &self.peers.log;
        let leader = *append.vote.leader_id();
        // The guard keeps the vote from changing between the two reads.
        let vote_guard = log.vote.borrow();
        let vote = *vote_guard;
        let on_disk = log.on_disk().irrevocable();
        drop(vote_guard);
        let is_accepted = append.entries.is_empty()
            && vote.is_some_and(|vote| *vote.leader_id() == leader)
            && on_disk.vote == Some(leader)
            && on_disk.last >= append.prev_log_id
            && !self.stopped.is_cancelled();
        if !is_accepted {
            return false;
        }
        let is_news = vote != Some(append.vote) || log.committed() < append.leader_commit;
        if is_news && let Ok(permit) = Arc::clone(&self.waiting_heartbeats).try_acquire_owned() {
            let raft = self.raft.clone();
            let append = append.clone();
            tokio::spawn(async move {
                drop(raft.append_entries(append).await);
                drop(permit);
            });
        }
        true
    }
}
