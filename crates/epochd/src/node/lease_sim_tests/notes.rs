//! Notes and recalls between the simulated nodes, in place of `renewal_service`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use epoch_core::Reason;
use epoch_machine::{Leadership, SessionKey};
use rand::seq::SliceRandom as _;

use super::PlantedLeaseBug;
use super::cluster::{NodeAction, RenewAttempt, SimStep, index, source};
use super::world::{LeaseWorld, SimCall};
use crate::node::note_sequence::CompleteSpan;
use crate::node::renewals::{NoteResult, RecallAnswer, RenewalTimes, last_renewed};

impl LeaseWorld {
    /// A new leader asks a majority, or more.
    pub(super) fn recall(
        &mut self,
        leadership: Leadership,
        now: Duration,
    ) -> BTreeMap<SessionKey, Duration> {
        let [_, before] = self.led;
        let before = before.filter(|_| self.plant != PlantedLeaseBug::ForgetfulLeader);
        let Some(before) = before else {
            return BTreeMap::new();
        };
        let asking = index(leadership);
        let mut answers: Vec<RecallAnswer> = Vec::new();
        let up = self.up().into_iter().filter(|node| *node != asking);
        for node in [asking].into_iter().chain(up) {
            let theirs = self.clock(node);
            let by_mine = |at: Duration| now.saturating_sub(theirs.saturating_sub(at));
            let asked = &mut self.nodes[node];
            asked.voted = asked.voted.max(Some(leadership));
            if let Some(mut answer) = asked.renewals.recall(node as u64, leadership) {
                answer.begun = by_mine(answer.begun);
                answer.source_alive = by_mine(answer.source_alive);
                answer.complete = answer.complete.map(|complete| CompleteSpan {
                    from: complete.from.map(by_mine),
                    until: by_mine(complete.until),
                });
                for (_, at) in &mut answer.renewed {
                    *at = by_mine(*at);
                }
                answers.push(answer);
            }
        }
        let is_majority = |asked: &BTreeSet<_>| asked.len() >= self.majority();
        last_renewed(&answers, is_majority, source(before), now)
    }

    /// Sends a note to the nodes that are up. Returns how many have it, the leader included.
    pub(super) fn send_note(&mut self, leadership: Leadership, renewed: &RenewalTimes) -> usize {
        let source = source(leadership);
        let leader = index(leadership);
        let now = self.clock(leader);
        if !self.nodes[leader].renewals.note_own(source, renewed, now) {
            return 0;
        }
        let whole = self.nodes[leader].renewals.whole();
        let sequence = self.nodes[leader].sent.begin();
        let mut noted = 1;
        for node in self.up().into_iter().filter(|node| *node != leader) {
            // More than a majority only now and then.
            if noted == self.majority() && self.draw(1) == 0 {
                break;
            }
            let theirs = self.clock(node);
            let by_theirs = |at| theirs.saturating_sub(now.saturating_sub(at));
            let (id, follower) = (node as u64, &mut self.nodes[node]);
            if follower.voted > Some(leadership) {
                continue;
            }
            follower.voted = Some(leadership);
            let mut note = |whole, renewed: &RenewalTimes| {
                let times: RenewalTimes =
                    renewed.iter().map(|it| (it.0, by_theirs(it.1))).collect();
                let renewals = &mut follower.renewals;
                renewals.note(source, sequence(id), whole, &times, (now, theirs))
            };
            let answer = match note(false, renewed) {
                NoteResult::WantsWhole => note(true, &whole),
                answer => answer,
            };
            if answer == NoteResult::Yes {
                noted += 1;
                self.nodes[leader].sent.noted_by.insert(id);
            }
        }
        noted
    }

    /// A keepalive is acknowledged once a majority has noted it.
    pub(super) fn note(
        &mut self,
        call: SimCall,
        leadership: Leadership,
        (id, renewed): RenewAttempt,
    ) {
        let leader = index(leadership);
        let arrived = Duration::from_millis(self.now_ms - call.arrived_ms);
        let noted = match renewed {
            Ok(_) if self.plant != PlantedLeaseBug::Unnoted => {
                let at = self.clock(leader).saturating_sub(arrived);
                vec![(SessionKey::from(&id), at)]
            }
            _ => Vec::new(),
        };
        let alone = self.plant == PlantedLeaseBug::StaleLeader;
        if alone || self.send_note(leadership, &noted) >= self.majority() {
            let act = NodeAction::Acknowledge(call, leadership, (id, renewed));
            self.schedule(0, SimStep::At(leader, act));
        } else if self.leading == Some(leadership) {
            self.schedule(20, SimStep::Note(call, leadership, (id, renewed)));
        } else {
            self.reply(call, Err(Reason::NoQuorum));
        }
    }

    /// The nodes that are not paused, in random order.
    fn up(&mut self) -> Vec<usize> {
        let now_ms = self.now_ms;
        let nodes = 0..self.nodes.len();
        let mut up: Vec<_> = nodes
            .filter(|node| self.nodes[*node].paused_until_ms <= now_ms)
            .collect();
        up.shuffle(&mut self.random);
        up
    }

    fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }
}
