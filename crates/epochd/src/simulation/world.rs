//! Runs one scenario: each millisecond the faults that are due, then the network, then every process.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use epoch_core::{NodeId, VerifyingKey};
use epoch_lab::planted::Bug;
use epoch_store::SimFs;

use super::cluster::{self, NodeMachine};
use super::history::{self, History};
use super::network::Network;
use super::process::Process;
use super::restore::restore;
use super::scenario::{Fault, FaultKind, Pace, Scenario, Target};
use super::{MachineId, Millis, grant_history, workers};
use crate::seed::Seed;

/// After the last fault, a new acquire must be granted within this time, so many commits, and two
/// TTLs. Those are for a lost session, which may still hold the scope.
const RESUMES_WITHIN: (Millis, u64) = (10_000, 20);
/// Once grants have resumed, every node must have the whole history within this time and so many commits.
const FETCHES_WITHIN: (Millis, u64) = (10_000, 20);
/// What a node says when it stops because a majority has lost what it has applied.
const CONTRADICTED: &str = "the disks of a majority were rolled back";

/// Runs a scenario on a thread of its own, and checks the promises.
pub(super) fn run(scenario: &Scenario, bug: Option<Bug>) -> Result<History, String> {
    let simulate = || {
        if let Some(bug) = bug {
            bug.plant_on_this_thread();
        }
        // The clients draw from this generator.
        fastrand::seed(scenario.seed);
        let mut world = World::new(scenario);
        let _log = log(&world.network);
        let ended = world.run();
        let fetched = ended.clone().and_then(|()| world.fetch_histories());
        let mut history = history::with(std::mem::take);
        history.sessions.clear();
        ended.map_err(|why| format!("at {} ms: {why}", world.network.now()))?;
        history.check_grants()?;
        if !scenario.has_rollback() {
            history.check_retries()?;
        }
        let verifier = cluster::verifier(scenario.nodes, &world.restored_keys);
        history.check_certificates(&verifier, scenario.has_rollback())?;
        fetched?;
        for (id, machine) in &world.nodes {
            if let Some(node) = machine.node() {
                let compared = grant_history::check(node, &history, scenario.may_forget());
                let compared = compared.map_err(|why| format!("the history of node {id} {why}"))?;
                history.compared.insert(*id, compared);
            }
        }
        history.forget_what_varies();
        Ok(history)
    };
    std::thread::scope(|scope| scope.spawn(simulate).join().unwrap())
}

/// With `EPOCH_LOG` set to a filter, prints the log of all processes by simulated time.
fn log(network: &Network) -> Option<tracing::subscriber::DefaultGuard> {
    use tracing_subscriber::fmt::{format::Writer, time::FormatTime};
    struct SimulatedTime(Network);
    impl FormatTime for SimulatedTime {
        fn format_time(&self, to: &mut Writer<'_>) -> std::fmt::Result {
            write!(to, "{:6}", self.0.now())
        }
    }
    let log = tracing_subscriber::fmt().with_env_filter(std::env::var("EPOCH_LOG").ok()?);
    let log = log
        .with_timer(SimulatedTime(network.clone()))
        .with_ansi(false);
    Some(tracing::subscriber::set_default(log.finish()))
}

/// A fault that has begun.
struct ActiveFault {
    fault: Fault,
    machines: Vec<MachineId>,
    /// The disks as they were at its beginning.
    copies: Vec<SimFs>,
}

struct World<'a> {
    scenario: &'a Scenario,
    random: fastrand::Rng,
    network: Network,
    pace: Pace,
    nodes: BTreeMap<NodeId, NodeMachine>,
    clients: BTreeMap<MachineId, Process>,
    active: Vec<ActiveFault>,
    joining: Arc<Mutex<Option<Seed>>>,
    /// Nodes that have stopped themselves, and stay down.
    stopped: Vec<NodeId>,
    replaced: Option<NodeId>,
    restored_keys: Vec<VerifyingKey>,
}

impl<'a> World<'a> {
    fn new(scenario: &'a Scenario) -> Self {
        let mut world = Self {
            scenario,
            random: fastrand::Rng::with_seed(!scenario.seed),
            network: Network::default(),
            pace: scenario.pace,
            nodes: BTreeMap::new(),
            clients: BTreeMap::new(),
            active: Vec::new(),
            joining: Arc::default(),
            stopped: Vec::new(),
            replaced: None,
            restored_keys: Vec::new(),
        };
        cluster::seeds(scenario.nodes).for_each(|seed| world.add_node(seed));
        for _ in 0..scenario.workers {
            let (nodes, work) = (scenario.nodes, scenario.work);
            world.add_client(|network, machine| workers::work(network, machine, nodes, work));
        }
        world.apply_faults();
        world
    }

    fn add_node(&mut self, seed: Seed) {
        let (id, mut machine) = (seed.node, NodeMachine::new(seed, self.pace.flush));
        machine.drift_ppm = self.random.u64(0..500);
        machine.start(&self.network, self.random.u64(..));
        self.nodes.insert(id, machine);
    }

    fn add_client<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        main: impl FnOnce(Network, MachineId) -> F,
    ) {
        let machine = workers::FIRST + self.clients.len() as u64;
        let main = main(self.network.clone(), machine);
        let process = Process::start(self.random.u64(..), self.network.now(), main);
        self.clients.insert(machine, process);
    }

    fn run(&mut self) -> Result<(), String> {
        let (ends, work) = (self.scenario.ends, self.scenario.work);
        let within =
            RESUMES_WITHIN.0 + RESUMES_WITHIN.1 * self.scenario.commit_time() + 2 * work.ttl;
        for now in 0..ends + within {
            self.step(now)?;
            let has_resumed = || history::with(|it| it.grants_since(ends).next().is_some());
            if now >= ends && (work.until <= ends || has_resumed() || self.lacks_a_majority()) {
                return Ok(());
            }
        }
        Err(format!("nothing was granted within {within} ms"))
    }

    /// Goes on until every member has the history so far, without a gap. A lasting fault may prevent
    /// that, and a rollback may take the last copy of an entry.
    fn fetch_histories(&mut self) -> Result<(), String> {
        if !self.active.is_empty() || self.scenario.may_forget() {
            return Ok(());
        }
        let nodes = self.nodes.values().filter_map(NodeMachine::node);
        let size = nodes.map(|it| grant_history::size(it)).fold(1, u64::max);
        let within = FETCHES_WITHIN.0 + FETCHES_WITHIN.1 * self.scenario.commit_time();
        let until = self.network.now() + within;
        loop {
            let lacking = self.nodes.iter().find(|(id, machine)| {
                let is_whole = machine.node().map(|it| grant_history::is_whole(it, size));
                is_whole != Some(true) && self.replaced != Some(**id)
            });
            match (lacking, self.network.now()) {
                (None, _) => return Ok(()),
                (Some((id, _)), now) if now >= until => {
                    return Err(format!("the history of node {id} lacks entries"));
                }
                (_, now) => (now + 1..=now + 50).try_for_each(|now| self.step(now))?,
            }
        }
    }

    fn step(&mut self, now: Millis) -> Result<(), String> {
        let has_rollback = self.scenario.has_rollback();
        self.network.step(now, &mut self.random);
        self.begin_and_end_faults(now);
        if let Some(seed) = { self.joining.lock().unwrap().take() } {
            self.add_node(seed);
        }
        for (id, machine) in &mut self.nodes {
            machine.enter(now);
            let _span = tracing::error_span!("node", id).entered();
            match machine.process.as_mut().map(|process| process.step(now)) {
                None | Some(Ok(())) => {}
                Some(Err(why)) if why.contains(CONTRADICTED) && self.scenario.may_contradict => {
                    machine.crash(machine.disk.restart_process());
                    self.stopped.push(*id);
                }
                Some(Err(why)) => return Err(format!("node {id} {why}")),
            }
            let node = machine.node();
            let leading = node.and_then(|node| node.consensus.leading());
            history::with(|it| it.check_leader(*id, leading, now, has_rollback))?;
            if let Some(node) = node.filter(|_| !has_rollback) {
                history::with(|it| it.check_state(*id, &node.state.read()))?;
            }
        }
        for client in self.clients.values_mut() {
            client.step(now)?;
        }
        if self.scenario.expiry_by == Some(now) && history::with(|it| it.expiries) == 0 {
            return Err("the session of a dead worker is still alive".to_owned());
        }
        match has_rollback {
            // A rolled-back log gives a session's position to another one.
            true => Ok(()),
            false if now.is_multiple_of(100) && self.lost().next().is_some() => {
                Err("a node that has lost nothing counts as lost".to_owned())
            }
            false => history::with(|it| it.check_expiries(now)),
        }
    }

    fn lost(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.values().filter_map(|machine| {
            machine.enter(self.network.now());
            machine.node()
        });
        let lost = nodes.filter(|node| node.consensus.own_loss().is_some());
        lost.map(|node| node.id)
    }

    /// Whether so many nodes have lost data that only a restore would help.
    fn lacks_a_majority(&self) -> bool {
        (self.lost().count() + self.stopped.len()) * 2 > self.nodes.len()
    }

    fn begin_and_end_faults(&mut self, now: Millis) {
        let is_over = |it: &mut ActiveFault| it.fault.at + it.fault.lasts == now;
        let ended: Vec<_> = self.active.extract_if(.., is_over).collect();
        let mut has_changed = !ended.is_empty();
        for ended in ended {
            tracing::info!(machines = ?ended.machines, "ends: {:?}", ended.fault.kind);
            for (node, copy) in ended.machines.iter().zip(ended.copies) {
                match ended.fault.kind {
                    FaultKind::Restore => self.restore(&copy, now),
                    _ => self.nodes.get_mut(node).unwrap().crash(copy),
                }
            }
        }
        for fault in self.scenario.faults.iter().filter(|it| it.at == now) {
            self.begin(*fault);
            has_changed = true;
        }
        if has_changed {
            self.apply_faults();
        }
    }

    fn restore(&mut self, disk: &SimFs, now: Millis) {
        // The operator's clock is right.
        let machine = self.nodes.values_mut().next().unwrap();
        machine.clock_ahead_ms = 0;
        machine.enter(now);
        for (seed, machine) in restore(disk) {
            let bundle = seed.bundle().unwrap().unwrap();
            let keys = bundle.bundle().keys().iter();
            self.restored_keys = keys.map(|it| it.key.clone()).collect();
            history::with(|it| it.restored = Some(seed.incarnation));
            self.nodes.insert(seed.node, machine);
        }
    }

    fn begin(&mut self, fault: Fault) {
        let size = self.scenario.nodes;
        let leader = || history::with(|it| it.leaderships.keys().last().map_or(1, |it| it.node));
        let machines = match fault.target {
            Target::Leader => vec![leader()],
            Target::Node(node) => vec![node],
            Target::All => self.nodes.keys().copied().collect(),
            Target::Worker(number) => vec![workers::FIRST + number],
        };
        tracing::info!(?machines, "begins: {:?}", fault.kind);
        let mut copies = Vec::new();
        match fault.kind {
            FaultKind::Rollback | FaultKind::Restore => {
                copies.extend(machines.iter().map(|it| self.nodes[it].copy_disk()))
            }
            FaultKind::Pace(pace) => self.pace = pace,
            FaultKind::TransferLeader => {
                self.add_client(|network, machine| {
                    workers::transfer_leader(network, machine, size)
                });
            }
            FaultKind::Replace => {
                self.replaced = Some(machines[0]);
                let (nodes, joining) = ((size, machines[0]), Arc::clone(&self.joining));
                self.add_client(|network, machine| {
                    workers::replace(network, machine, nodes, joining)
                });
            }
            _ => {}
        }
        self.active.push(ActiveFault {
            fault,
            machines,
            copies,
        });
    }

    /// Puts the network and all machines into the state that the active faults describe.
    fn apply_faults(&mut self) {
        let network = self.network.clone();
        let (mut links, mut down) = (network.links(), self.stopped.clone());
        (links.round_trip, links.jitter) = (self.pace.round_trip, self.pace.jitter);
        (links.cut, links.off) = Default::default();
        for machine in self.nodes.values_mut() {
            (machine.flush, machine.stall, machine.clock_ahead_ms) = (self.pace.flush, 0, 0);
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
                        let of_node = machine.and_then(|it| it.process.as_mut());
                        if let Some(process) = of_node.or(self.clients.get_mut(&id)) {
                            process.paused_until = process.paused_until.max(fault.at + fault.lasts);
                        }
                    }
                    (FaultKind::Isolate, _) => {
                        links
                            .cut
                            .extend(others.iter().flat_map(|it| [(id, *it), (*it, id)]));
                    }
                    (FaultKind::Cut(other), _) => links.cut.extend([(id, other), (other, id)]),
                    (FaultKind::Mute, _) => links.cut.extend(nodes.iter().map(|it| (id, *it))),
                    (FaultKind::SlowDisk(flush), Some(machine)) => machine.flush = flush,
                    (FaultKind::Stall(stall), Some(machine)) => machine.stall = stall,
                    (FaultKind::ClockJump(ms), Some(machine)) => machine.clock_ahead_ms = ms,
                    _ => {}
                }
            }
        }
        for (id, machine) in &mut self.nodes {
            if machine.process.is_none() && !down.contains(id) {
                machine.start(&network, self.random.u64(..));
            }
        }
    }
}
