//! Ends a leadership, at the leader or at a follower.

use epoch_core::NodeId;
use epoch_machine::Leadership;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

use crate::Consensus;
use crate::types::{LeaderId, LogId, Raft, Vote, leadership};

/// A node that does not exist, and ranks below every real leader of a term.
pub(crate) const NOBODY: NodeId = 0;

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

    /// Lets openraft vote for `candidate`. The protocol decides when a leader's lease is over, so
    /// openraft's own never runs out.
    pub(crate) async fn end_lease(&self, candidate: Leadership) -> Result<(), String> {
        let vote = (*self.peers.log.vote.borrow()).filter(Vote::is_committed);
        let followed = vote.map(|vote| leadership(vote.leader_id()));
        if let Some(followed) = followed.filter(|it| it.term < candidate.term) {
            end_leadership(&self.raft, followed).await?;
        }
        Ok(())
    }
}

/// Makes openraft treat a leadership as ended, whether this node leads or follows it. It has no call
/// for this, so it is shown the lowest vote of the next term. Returns false if it knows a later one.
async fn end_leadership(raft: &Raft, leadership: Leadership) -> Result<bool, String> {
    show_vote(
        raft,
        LeaderId::new(leadership.term.saturating_add(1), NOBODY),
    )
    .await
}

/// Makes openraft adopt a vote for `id`, unless it has a higher one. The vote comes in an append,
/// because vote requests are refused during the leader's lease. The append follows an entry that is
/// in no log, so nothing is appended or truncated.
pub(super) async fn show_vote(raft: &Raft, id: LeaderId) -> Result<bool, String> {
    let request = AppendEntriesRequest {
        vote: Vote::new(id.term, id.node_id),
        prev_log_id: Some(LogId::new(LeaderId::new(0, NOBODY), u64::MAX)),
        entries: Vec::new(),
        leader_commit: None,
    };
    let response = raft.append_entries(request).await;
    let response = response.map_err(|error| error.to_string())?;
    Ok(matches!(response, AppendEntriesResponse::Conflict))
}

#[cfg(test)]
mod tests {
    use openraft::raft::VoteRequest;

    use super::*;
    use crate::peers::link::heartbeat;
    use crate::test_node::TestNode;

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
