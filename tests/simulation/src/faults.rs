//! Begins and ends a world's faults.

use std::sync::Arc;

use epoch_core::NodeId;

use crate::cluster::rotated_addresses;
use crate::constants::FIRST_WORKER;
use crate::restore::{newest_snapshot, restore};
use crate::scenario::{Fault, FaultKind, Moment, Target};
use crate::world::{ActiveFault, World};
use crate::{Millis, recording, workers};

impl World<'_> {
    pub(crate) fn begin_and_end_faults(&mut self, now: Millis) {
        let is_over = |active: &mut ActiveFault| active.fault.at + active.fault.lasts == now;
        let ended: Vec<_> = self.active.extract_if(.., is_over).collect();
        let is_due = |fault: &mut Fault| fault.at == now && !matches!(fault.target, Target::At(_));
        let due: Vec<_> = self.planned.extract_if(.., is_due).collect();
        if ended.is_empty() && due.is_empty() {
            return;
        }
        for ended in ended {
            tracing::info!(machines = ?ended.machines, "ends: {:?}", ended.fault.kind);
            for (node, copy) in ended.machines.iter().zip(ended.copies) {
                self.nodes.get_mut(node).unwrap().crash(copy);
            }
            if let Some(backup) = ended.backup {
                self.restore(backup, now);
            }
        }
        due.into_iter().for_each(|fault| self.begin(fault));
        self.apply_faults();
    }

    /// Triggers the first planned fault that waits for this moment.
    pub(crate) fn aim(&mut self, moment: Moment, node: NodeId, now: Millis) {
        let waits = |fault: &Fault| fault.target == Target::At(moment) && fault.at <= now;
        if let Some(position) = self.planned.iter().position(waits)
            && now < self.scenario.ends
        {
            let fault = self.planned.remove(position);
            if matches!(fault.kind, FaultKind::Kill | FaultKind::PowerCut) {
                recording::with(|recording| recording.reach(&format!("a crash when {moment:?}")));
            }
            let ends = self.scenario.ends.min(now + fault.lasts);
            self.begin(fault.kind.of(Target::Node(node), now..ends));
            self.apply_faults();
        }
    }

    fn restore(&mut self, backup: Vec<u8>, now: Millis) {
        // The restore runs with a correct clock.
        let machine = self.nodes.values_mut().next().unwrap();
        machine.clock_ahead_ms = 0;
        machine.enter(now);
        let (index, machines) = restore(backup);
        for (bootstrap, machine) in machines {
            let bundle = bootstrap.bundle().unwrap().unwrap();
            let keys = bundle.bundle().keys().iter();
            self.restored_keys = keys.map(|key| key.key.clone()).collect();
            recording::with(|recording| recording.restored = Some(bootstrap.incarnation));
            self.nodes.insert(bootstrap.node, machine);
        }
        recording::with(|recording| recording.on_restore(index, now));
    }

    fn begin(&mut self, fault: Fault) {
        let leader = || {
            recording::with(|recording| {
                recording
                    .leaderships
                    .keys()
                    .last()
                    .map_or(1, |leadership| leadership.node)
            })
        };
        let machines = match fault.target {
            Target::Leader => vec![leader()],
            Target::Follower => {
                let followers = (1..=self.scenario.nodes).filter(|node| *node != leader());
                vec![
                    self.random
                        .choice(followers.into_iter().collect::<Vec<_>>())
                        .unwrap(),
                ]
            }
            Target::Node(node) => vec![node],
            Target::All => self.nodes.keys().copied().collect(),
            Target::Worker(number) => vec![FIRST_WORKER + number],
            Target::StepWorker(number) => vec![self.step_engine + number],
            Target::At(_) => unreachable!("`aim` names the node"),
        };
        tracing::info!(?machines, "begins: {:?}", fault.kind);
        let mut copies = Vec::new();
        let mut backup = None;
        let first = machines[0];
        match fault.kind {
            FaultKind::Rollback => {
                copies.extend(machines.iter().map(|id| self.nodes[id].copy_disk()))
            }
            FaultKind::Restore if self.scenario.tenants > 0 => {
                backup = recording::with(|recording| recording.backup.take())
            }
            FaultKind::Restore => backup = Some(newest_snapshot(&self.nodes[&first].disk)),
            FaultKind::Pace(pace) => self.pace = pace,
            FaultKind::ResetConnection | FaultKind::StallConnection => {
                let resets = matches!(fault.kind, FaultKind::ResetConnection);
                for machine in &machines {
                    self.network.break_one(*machine, resets, &mut self.random);
                }
            }
            FaultKind::TransferLeader => self.add_client(workers::transfer_leader),
            FaultKind::Replace => {
                self.removed = Some(first);
                let joining = Arc::clone(&self.joining);
                self.add_client(|caller| workers::replace(caller, first, joining));
            }
            FaultKind::Update(port) => {
                self.add_client(|caller| workers::update(caller, first, port))
            }
            FaultKind::Move => {
                let count = self.scenario.nodes;
                for machine in self.nodes.values_mut() {
                    machine.stop_and_move(rotated_addresses(count));
                }
            }
            FaultKind::Remove => {
                self.removed = Some(first);
                self.add_client(|caller| workers::remove(caller, first));
            }
            _ => {}
        }
        self.active.push(ActiveFault {
            fault,
            machines,
            copies,
            backup,
        });
    }

    /// Puts the network and all machines into the state that the active faults describe.
    pub(crate) fn apply_faults(&mut self) {
        let network = self.network.clone();
        let mut links = network.links();
        let mut down = self.stopped.clone();
        links.round_trip = self.pace.round_trip;
        links.jitter = self.pace.jitter;
        links.cut.clear();
        links.off.clear();
        links.cannot_connect.clear();
        links.write_bytes_max.clear();
        for machine in self.nodes.values_mut() {
            machine.heal(self.pace.flush);
        }
        let nodes: Vec<_> = self.nodes.keys().copied().collect();
        let some_clients = self.clients.keys().step_by(2);
        let others: Vec<_> = nodes.iter().chain(some_clients).copied().collect();
        for ActiveFault {
            fault, machines, ..
        } in &self.active
        {
            for &id in machines {
                match (fault.kind, self.nodes.get_mut(&id)) {
                    (FaultKind::Kill, Some(machine)) => {
                        machine.crash(machine.disk.restart_process());
                        down.push(id);
                    }
                    (FaultKind::PowerCut, Some(machine)) => {
                        machine.crash(machine.disk.restart(self.random.u64(..)));
                        links.off.insert(id);
                        down.push(id);
                    }
                    (FaultKind::Pause, machine) => {
                        let of_node = machine.and_then(|machine| machine.process.as_mut());
                        if let Some(process) = of_node.or(self.clients.get_mut(&id)) {
                            process.paused_until = process.paused_until.max(fault.at + fault.lasts);
                        }
                    }
                    (FaultKind::Isolate, _) => {
                        links
                            .cut
                            .extend(others.iter().flat_map(|other| [(id, *other), (*other, id)]));
                    }
                    (FaultKind::Cut(other), _) => links.cut.extend([(id, other), (other, id)]),
                    (FaultKind::Mute, _) => {
                        links.cut.extend(nodes.iter().map(|other| (id, *other)))
                    }
                    (FaultKind::NoNewConnections { is_silent }, _) => {
                        links.cannot_connect.insert(id, is_silent);
                    }
                    (FaultKind::LosesLargeWrites(bytes), _) => {
                        links.write_bytes_max.insert(id, bytes);
                    }
                    (FaultKind::SlowDisk(flush), Some(machine)) => machine.flush = flush,
                    (FaultKind::HungDisk, Some(machine)) => machine.disk_hangs = true,
                    (FaultKind::FailingDisk(error), Some(machine)) => {
                        machine.fail_disk(error, self.random.u64(1..4));
                        down.push(id);
                    }
                    (FaultKind::Stall(stall), Some(machine)) => machine.stall = stall,
                    (FaultKind::ClockJump(ms), Some(machine)) => machine.clock_ahead_ms = ms,
                    _ => {}
                }
            }
        }
        // Do not start a process while its node is paused.
        let is_pause = |active: &&ActiveFault| matches!(active.fault.kind, FaultKind::Pause);
        down.extend(
            self.active
                .iter()
                .filter(is_pause)
                .flat_map(|active| &active.machines),
        );
        for (id, machine) in &mut self.nodes {
            if machine.process.is_none() && !down.contains(id) {
                machine.start(&network, self.random.u64(..));
            }
        }
    }
}
