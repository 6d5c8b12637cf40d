//! Decides when this node has won an election.
//!
//! Invariant: a candidate wins only with a quorum of votes that are all *fresh* at the same moment.
//! A vote's age counts from when the candidate sent the latest request that the voter granted. The
//! vote is fresh if both of these hold:
//!
//! - It is younger than [`VOTE_COUNTS_FOR`].
//! - It was at most [`VOTES_APART_MAX`] old when each of the other votes first arrived.
//!
//! If a vote is not fresh, its voter may have been rolled back, finished its quiet second and voted
//! again. Two leaders could then issue the same epoch.
//!
//! A voter answers only after its flush, so on a slow disk its vote is stale when it arrives. The
//! candidate therefore repeats the request (`peers/client.rs`), and the second answer needs no
//! flush.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::Leadership;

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
    /// When the vote first arrived. By then, the voter had stopped acknowledging the old leader.
    first_arrived: Duration,
    /// When this node sent the latest request that the voter granted. That answer proves that the voter
    /// still supported this node after that time.
    last_requested: Duration,
}

impl Protocol {
    /// Records that a voter has granted the vote request that was sent at `sent`.
    pub(crate) fn on_vote(&mut self, leadership: Leadership, voter: NodeId, sent: Duration) {
        let latest = self.campaign.as_ref().map(|campaign| campaign.leadership);
        if latest > Some(leadership) || self.has_won(leadership) {
            return;
        }
        let mut votes = match self.campaign.take() {
            Some(campaign) if campaign.leadership == leadership => campaign.votes,
            Some(_) | None => BTreeMap::new(),
        };
        let earlier = votes.get(&voter);
        let vote = GrantedVote {
            first_arrived: earlier.map_or(self.now.boot, |vote| vote.first_arrived),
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

    /// Returns the votes that count now, with the times of their requests.
    fn fresh(&self, votes: &BTreeMap<NodeId, GrantedVote>) -> BTreeMap<NodeId, Duration> {
        let is_fresh = |(voter, vote): &(&NodeId, &GrantedVote)| {
            let mut others = votes.iter().filter(|(other, _)| other != voter);
            let requested = vote.last_requested;
            self.since(requested) < VOTE_COUNTS_FOR
                && others.all(|(_, other)| other.first_arrived <= requested + VOTES_APART_MAX)
        };
        let fresh = votes.iter().filter(is_fresh);
        let fresh = fresh.map(|(voter, vote)| (*voter, vote.last_requested));
        fresh.collect()
    }
}
