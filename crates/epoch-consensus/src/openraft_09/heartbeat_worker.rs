//! Heartbeats and leadership checks that wait for no disk.
//!
//! openraft's core stands still during each flush, on the leader and on its followers. It also sends
//! a follower nothing else during an append or a snapshot. So its heartbeats are off. The leader
//! sends its own, without waiting for the previous answer, and a follower answers them past its core.

use std::sync::Arc;

use epoch_core::NodeId;
use epoch_machine::Leadership;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::raft::AppendEntriesResponse;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::openraft_09::step_down::{NOBODY, show_vote};
use crate::peers::link::{AppendRequest, PeerLink, heartbeat};
use crate::timing::SILENCE_AFTER;
use crate::types::{self, LeaderId, Vote};
use crate::{ClusterView, Consensus, clock};

/// Heartbeats that wait for a follower's core at most. Each one repeats all that the earlier ones said.
pub(crate) const WAITING_HEARTBEATS_MAX: usize = 8;

impl Consensus {
    /// Never returns.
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

    /// Tells the followers at once what is committed. Otherwise that waits a moment for more entries.
    pub fn announce_commit(&self) {
        let vote = *self.peers.log.vote.borrow();
        let own = vote.filter(|it| it.is_committed() && it.leader_id().node_id == self.identity.me);
        if let Some(vote) = own {
            let leadership = types::leadership(vote.leader_id());
            drop(self.send_round(leadership, &self.view_now(), |_| true));
        }
    }

    /// Whether a quorum acknowledges heartbeats that are sent after this call.
    pub(crate) async fn is_acknowledged(&self, leadership: Leadership) -> bool {
        let (view, asked) = (self.view_now(), clock::boot());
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

    /// Sends one heartbeat to each chosen member. They continue if the result is dropped.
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
            // A restarted follower needs this to apply anything. An earlier leader's entry would
            // make it ask its core.
            let last = matched.as_ref().and_then(|all| *all.get(node)?);
            let last = last.filter(|last| last.leader_id == *vote.leader_id());
            let link = PeerLink::new(self.peers.clone(), *node, member.addresses.peer.clone());
            let raft = self.raft.clone();
            tokio::spawn(async move {
                // `append` records the acknowledgement itself.
                let answer = timeout(SILENCE_AFTER, link.append(heartbeat(vote, last))).await;
                if let Ok(Ok(AppendEntriesResponse::HigherVote(higher))) = answer {
                    // Without it, this node's next campaign might still be below that vote.
                    drop(show_vote(&raft, LeaderId::new(higher.leader_id().term, NOBODY)).await);
                }
            })
        });
        sending.collect()
    }

    /// Accepts an empty append without waiting for openraft, if the disk shows that openraft would.
    /// It then gets the message in the background, for the commit index.
    pub(crate) fn accept_at_once(&self, append: &AppendRequest) -> bool {
        let (log, leader) = (&self.peers.log, *append.vote.leader_id());
        let (vote, on_disk) = (*log.vote.borrow(), log.on_disk().lasting());
        let is_accepted = append.entries.is_empty()
            && vote.is_some_and(|vote| *vote.leader_id() == leader)
            && on_disk.vote == Some(leader)
            && on_disk.last >= append.prev_log_id
            && !self.stopped.is_cancelled();
        if is_accepted
            && (vote != Some(append.vote) || log.committed() < append.leader_commit)
            && let Ok(waiting) = Arc::clone(&self.waiting_heartbeats).try_acquire_owned()
        {
            let (raft, append) = (self.raft.clone(), append.clone());
            tokio::spawn(async move { drop((raft.append_entries(append).await, waiting)) });
        }
        is_accepted
    }
}
