//! Leaders that are elected and deposed, and nodes that restart.

use std::time::Duration;

use epoch_machine::{Leadership, Ttl};

use super::PlantedLeaseBug;
use super::cluster::{NodeAction, RESTART_MS, SimStep, index, source};
use super::world::LeaseWorld;
use crate::node::renewals::RenewalTable;

impl LeaseWorld {
    pub(super) fn elect(&mut self, term: u64) {
        let node = self.draw(self.nodes.len() as u64 - 1);
        let leadership = Leadership { term, node };
        self.leading = Some(leadership);
        self.history.elections += 1;
        let in_ms = self.draw(50);
        self.schedule(
            in_ms,
            SimStep::At(index(leadership), NodeAction::StartServing(leadership)),
        );
        let reign_ms = self.faults.reign_ms_min + self.draw(self.faults.reign_ms_more);
        self.schedule(reign_ms, SimStep::Depose(leadership));
    }

    /// The leader learns of it only later, often after the next one is elected.
    pub(super) fn depose(&mut self, leadership: Leadership) {
        if self.leading != Some(leadership) {
            return;
        }
        self.leading = None;
        self.history.leaderless(self.now_ms);
        let in_ms = self.draw(self.faults.election_ms_max);
        self.schedule(in_ms, SimStep::Elect(leadership.term + 1));
        let in_ms = self.draw(3 * self.faults.election_ms_max);
        self.schedule(
            in_ms,
            SimStep::At(index(leadership), NodeAction::StopServing(leadership)),
        );
    }

    pub(super) fn start_serving(&mut self, leadership: Leadership, now: Duration) {
        if self.commit(leadership, Vec::new()).is_none() {
            return;
        }
        let hasty = self.plant == PlantedLeaseBug::HastyLeader;
        let given = |ttl: Ttl| match hasty {
            true => Ttl::from_ms((ttl.ms() / 3).max(1_000)).unwrap(),
            false => ttl,
        };
        let known = self.recall(leadership, now);
        let sessions = || self.state.sessions();
        let leases = sessions().map(|(key, session)| {
            let renewed = known.get(&key).copied().filter(|_| !hasty);
            (key, given(session.ttl), renewed)
        });
        let renewed = sessions().map(|(key, _)| (key, known.get(&key).copied().unwrap_or(now)));
        let node = &mut self.nodes[index(leadership)];
        node.leases.begin(leadership, now, leases);
        node.renewals.lead(source(leadership), renewed.collect());
        node.serving = Some(leadership);
        self.history.served(self.now_ms);
        self.send_note(leadership, &Vec::new());
    }

    /// Restarts a node's process, and schedules the next node's restart.
    pub(super) fn restart(&mut self, node: usize, now: Duration) {
        let down_ms = self.draw(1_000);
        let restarted = &mut self.nodes[node];
        restarted.leases.end();
        restarted.serving = None;
        restarted.paused_until_ms = self.now_ms + down_ms;
        restarted.renewals = RenewalTable::new(now + Duration::from_millis(down_ms));
        if let Some(leadership) = self.leading.filter(|leading| index(*leading) == node) {
            self.depose(leadership);
        }
        let in_ms = RESTART_MS + self.draw(RESTART_MS);
        let next = (node + 1) % self.nodes.len();
        self.schedule(in_ms, SimStep::At(next, NodeAction::Restart));
    }

    /// The leadership that a quorum follows, if it serves.
    pub(super) fn serving(&self) -> Option<Leadership> {
        let leading = self.leading?;
        let serving = self.nodes[index(leading)].serving;
        serving.filter(|serving| *serving == leading)
    }
}
