//! When this node has won an election.
//!
//! A voter answers only after its flush, so on a slow disk its vote is old when it arrives. It may
//! have been rolled back since. So the candidate asks again, which needs no flush, until a majority
//! of the votes is fresh at the same time.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::Leadership;

use super::Protocol;
use crate::plant;
use crate::timing::{VOTE_COUNTS_FOR, VOTES_APART_MAX};

/// The votes of this node's latest campaign.
#[derive(Debug)]
pub(super) struct OwnCampaign {
    leadership: Leadership,
    votes: BTreeMap<NodeId, GrantedVote>,
}

#[derive(Debug, Clone, Copy)]
struct GrantedVote {
    first_arrived: Duration,
    last_requested: Duration,
}

impl Protocol {
    /// A voter has granted the request for its vote that was sent at `sent`.
    pub(crate) fn on_vote(&mut self, leadership: Leadership, voter: NodeId, sent: Duration) {
        let known = self.campaign.as_ref().map(|it| it.leadership);
        if known > Some(leadership) || self.has_won(leadership) {
            return;
        }
        let known = self
            .campaign
            .take()
            .filter(|it| it.leadership == leadership);
        let mut votes = known.map(|it| it.votes).unwrap_or_default();
        let vote = GrantedVote {
            first_arrived: votes
                .get(&voter)
                .map_or(self.now.boot, |it| it.first_arrived),
            last_requested: plant!(LateVoteCounts, sent => self.now.boot),
        };
        votes.insert(voter, vote);
        let fresh = self.fresh(&votes);
        if self.is_quorum(|voter| fresh.contains_key(&voter)) {
            let oldest = fresh.values().min().copied();
            self.begin_leading(leadership, oldest.unwrap_or(sent));
        }
        self.campaign = Some(OwnCampaign { leadership, votes });
    }

    /// The votes that count now, with the times of their requests.
    fn fresh(&self, votes: &BTreeMap<NodeId, GrantedVote>) -> BTreeMap<NodeId, Duration> {
        let counts = |(voter, vote): &(&NodeId, &GrantedVote)| {
            let mut others = votes.iter().filter(|(other, _)| other != voter);
            let asked = vote.last_requested;
            self.since(asked) < VOTE_COUNTS_FOR
                && others.all(|(_, other)| other.first_arrived <= asked + VOTES_APART_MAX)
        };
        let counting = votes.iter().filter(counts);
        let counting = counting.map(|(voter, vote)| (*voter, vote.last_requested));
        counting.collect()
    }
}
