//! This file checks what must hold once a run's temporary faults are over.

use std::collections::BTreeSet;
use std::sync::Arc;

use epoch_core::NodeId;
use epochd_node::Node;

use crate::cluster::{NodeMachine, rotated_addresses};
use crate::scenario::FaultKind;
use crate::world::World;
use crate::{Millis, history, hoarder, probe, recording};

/// After the last fault, a new acquire must be granted within this time, plus this many commits,
/// plus two TTLs. The TTLs allow for a lost session, which may still hold the scope.
const RESUMES_WITHIN: (Millis, u64) = (10_000, 20);
/// The extra time that a lasting fault adds to [`RESUMES_WITHIN`]. Each faulty node may lead in
/// turn, and take some seconds to step down.
const LASTING_FAULT_ADDS: Millis = 30_000;
/// Once grants have resumed, every node must have the whole history within this time plus this many
/// commits.
const FETCHES_WITHIN: (Millis, u64) = (10_000, 20);

impl World<'_> {
    /// Runs the world until every node has reported a correct status, and until the cluster serves
    /// again if it is required to.
    pub(crate) fn resume(&mut self) -> Result<(), String> {
        let scenario = self.scenario;
        let mut within =
            RESUMES_WITHIN.0 + RESUMES_WITHIN.1 * scenario.commit_time() + 2 * scenario.work.ttl;
        if scenario.is_probed {
            within += if self.active.is_empty() {
                0
            } else {
                LASTING_FAULT_ADDS
            };
            let needed_flush = self.unavoidable_flush();
            let job_within = probe::job_within(scenario.commit_time() + needed_flush);
            within += 2 * job_within;
            let is_whole = scenario.changes_members()
                || !self
                    .active
                    .iter()
                    .any(|active| active.fault.kind.disables());
            let doubted = (1..=scenario.nodes).map(|node| (node, "is never probed".to_owned()));
            recording::with(|recording| recording.probes.doubted = doubted.collect());
            let damage = probe::Damage {
                is_whole,
                needed_flush,
            };
            self.add_client(|caller| probe::probe(caller, job_within, damage));
        }
        let stride = if scenario.is_probed { 50 } else { 1 };
        while let Some(lack) = self.lack() {
            if self.network.now() >= scenario.ends + within {
                return Err(format!("after {within} ms, {lack}"));
            }
            self.advance(stride)?;
        }
        if !self.active.is_empty() && scenario.is_probed {
            let serves = recording::with(|recording| recording.probes.has_served);
            let state = if serves {
                "service beside a lasting fault"
            } else {
                "a lasting outage"
            };
            recording::with(|recording| recording.reach(state));
        }
        Ok(())
    }

    /// If a disk stays slow and a majority may need that disk, returns the disk's flush time.
    fn unavoidable_flush(&self) -> Millis {
        let flushes = self
            .active
            .iter()
            .filter_map(|active| match active.fault.kind {
                FaultKind::SlowDisk(flush) => Some(flush),
                _ => None,
            });
        let is_needed = |_: &Millis| self.scenario.changes_members() || !self.must_serve();
        flushes.max().filter(is_needed).unwrap_or(0)
    }

    fn lack(&self) -> Option<String> {
        let scenario = self.scenario;
        let must_serve = self.must_serve();
        let has_moved = |node: &Arc<Node>| {
            let members = node.state.read().members().into_values();
            let recorded = members.map(|member| member.addresses);
            recorded.eq(rotated_addresses(scenario.nodes).into_values())
        };
        if scenario.has_move()
            && self.active.is_empty()
            && !self.most_advanced().is_some_and(has_moved)
        {
            return Some("the move is not recorded".to_owned());
        }
        let is_hoarded = |node: &Arc<Node>| {
            let state = node.state.read();
            let mut delayed = state.delays().map(|(scope, ..)| scope);
            !state.list(hoarder::PREFIX, None, None, 1).items.is_empty()
                || delayed.any(|scope| scope.as_str().starts_with(hoarder::PREFIX))
        };
        let is_hoarded = scenario.has_hoarder && self.most_advanced().is_some_and(is_hoarded);
        recording::with(|recording| {
            let has_resumed = scenario.work.until <= scenario.ends
                || recording.grants_since(scenario.ends).next().is_some();
            let has_served = recording.probes.has_served || !scenario.is_probed;
            if must_serve && !(has_resumed && has_served) {
                return Some(format!("service has not resumed: {:?}", recording.probes));
            }
            let doubted = recording.probes.doubted.first_key_value();
            let doubted = doubted.map(|(node, why)| format!("the status of node {node} {why}"));
            doubted.or((must_serve && is_hoarded)
                .then(|| "a dead client's scopes are not free".to_owned()))
        })
    }

    fn most_advanced(&self) -> Option<&Arc<Node>> {
        let running = self
            .nodes
            .values()
            .filter(|machine| machine.node().is_some());
        running.max_by_key(|machine| machine.seen.stored)?.node()
    }

    /// Whether the cluster is required to serve. It must serve if a majority of the voters is
    /// healthy. It must also serve if the healthy majority was lost only through a membership
    /// change that the cluster should have refused.
    fn must_serve(&self) -> bool {
        let mut unwell: BTreeSet<NodeId> =
            self.lost().chain(self.stopped.iter().copied()).collect();
        if !self.scenario.is_probed {
            return unwell.len() * 2 <= self.nodes.len();
        }
        unwell.extend(self.active.iter().flat_map(|active| &active.machines));
        // If there has been a leader, but no healthy node has stored any of its entries, the
        // healthy nodes cannot tell whether their disks were wiped. So they are not required to
        // elect another leader.
        let mut well = self.nodes.iter().filter(|(id, _)| !unwell.contains(id));
        if self.has_had_leader && well.all(|(_, machine)| machine.seen.stored.is_none()) {
            return false;
        }
        let was_evident = self.scenario.change_of_members().is_some_and(|change| {
            let mut lasting = self.active.iter().map(|active| active.fault);
            lasting.all(|fault| fault.kind.disables() && fault.at < change.at)
        });
        if was_evident {
            return (unwell.len() as u64) * 2 < self.scenario.nodes;
        }
        let running = self.nodes.iter().filter(|(id, _)| !unwell.contains(id));
        let mut views = running.filter_map(|(_, machine)| {
            machine.enter(self.network.now());
            Some(machine.node()?.consensus.view_now().voters)
        });
        unwell.len() < self.nodes.len()
            && views.all(|voters| voters.has_majority(|voter| !unwell.contains(&voter)))
    }

    pub(crate) fn lost(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.values().filter_map(|machine| {
            machine.enter(self.network.now());
            machine.node()
        });
        let lost = nodes.filter(|node| node.consensus.own_loss().is_some());
        lost.map(|node| node.id)
    }

    /// Runs the world until every member has the history so far, without a gap. The check is
    /// skipped with a lasting fault, which may prevent that, and after a rollback or a failing
    /// disk, which may destroy the last copy of a leaf.
    pub(crate) fn fetch_histories(&mut self) -> Result<(), String> {
        let mut faults = self.scenario.faults.iter();
        let has_failed = faults.any(|fault| matches!(fault.kind, FaultKind::FailingDisk(_)));
        if !self.active.is_empty() || self.scenario.may_forget() || has_failed {
            return Ok(());
        }
        let nodes = self.nodes.values().filter_map(NodeMachine::node);
        let size = nodes.map(|node| history::size(node)).fold(1, u64::max);
        let within = FETCHES_WITHIN.0 + FETCHES_WITHIN.1 * self.scenario.commit_time();
        let until = self.network.now() + within;
        loop {
            let lacking = self.nodes.iter().find(|(id, machine)| {
                let is_whole = machine.node().map(|node| history::is_whole(node, size));
                is_whole != Some(true) && self.removed != Some(**id)
            });
            match lacking {
                None => return Ok(()),
                Some((id, _)) if self.network.now() >= until => {
                    return Err(format!("the history of node {id} lacks entries"));
                }
                Some(_) => self.advance(50)?,
            }
        }
    }
}
