//! Ends a leadership, at the leader or at a follower.
//!
//! openraft has no call for this, but ends a leadership when it sees a higher vote. So this module
//! gives openraft a vote for [`NOBODY`] in the next term.
//!
//! Invariant: that vote ranks below every real candidate of its term, and changes no log entry. A
//! higher vote would make this node refuse or depose the next leader. The vote elects nobody, so it
//! needs no flush.

use epoch_core::NodeId;
use epochd_machine::Leadership;
use openraft::error::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

use crate::Consensus;
use crate::type_config::Raft;
use crate::types::{LeaderId, LogId, NOBODY, Vote, leadership};

impl Consensus {
    /// Ends this node's leadership, without deposing another leader.
    ///
    /// Going silent is not enough: an openraft leader never campaigns or steps down by itself, and
    /// it refuses candidates whose log is shorter.
    pub async fn step_down(&self, leadership: Leadership) {
        self.protocol().give_up(leadership);
        if let Err(error) = end_leadership(&self.raft, leadership).await {
            tracing::warn!(%error, "stepping down failed");
        }
    }

    /// Ends the leader lease that openraft keeps, so that openraft can vote for `candidate`. That lease
    /// is far longer than the one in this crate's protocol, which the caller has already checked.
    pub(crate) async fn end_lease(&self, candidate: Leadership) -> Result<(), RaftError<NodeId>> {
        let vote = (*self.peers.log.vote.borrow()).filter(Vote::is_committed);
        let followed = vote.map(|vote| leadership(vote.leader_id()));
        if let Some(followed) = followed.filter(|followed| followed.term < candidate.term) {
            end_leadership(&self.raft, followed).await?;
        }
        Ok(())
    }
}

/// Ends a leadership in openraft, whether this node leads or follows it. Returns false if openraft
/// already has a higher vote.
async fn end_leadership(raft: &Raft, leadership: Leadership) -> Result<bool, RaftError<NodeId>> {
    let next_term = leadership.term.saturating_add(1);
    inject_vote(raft, LeaderId::new(next_term, NOBODY)).await
}

/// Makes openraft adopt a vote for `id`, unless it has a higher one. The vote is delivered in an
/// append, because vote requests are refused during the leader's lease. As its previous entry, the
/// append names an entry that is in no log, so nothing is appended or truncated.
pub(super) async fn inject_vote(raft: &Raft, id: LeaderId) -> Result<bool, RaftError<NodeId>> {
    let request = AppendEntriesRequest {
        vote: Vote::new(id.term, id.node_id),
        prev_log_id: Some(LogId::new(LeaderId::new(0, NOBODY), u64::MAX)),
        entries: Vec::new(),
        leader_commit: None,
    };
    let response = raft.append_entries(request).await?;
    Ok(matches!(response, AppendEntriesResponse::Conflict))
}

#[cfg(test)]
mod tests {
    use openraft::raft::VoteRequest;

    use super::*;
    use crate::test_node::TestNode;
    use crate::type_config::heartbeat;

    #[tokio::test]
    async fn ending_a_leadership_ends_its_lease() {
        let node = TestNode::start(2).await;
        let raft = &node.consensus.raft;
        let heartbeat = heartbeat(Vote::new_committed(1, 1), None);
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
