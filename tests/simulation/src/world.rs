//! Runs one scenario. In each simulated millisecond, the world first handles the faults that are
//! due, then advances the network, and then runs every process that has something to do.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use epoch_core::{NodeId, VerifyingKey};
use epoch_lab::planted::Bug;
use epochd_consensus::Inspection;
use epochd_node::bootstrap::BootstrapFile;
use epochd_store::SimFs;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::caller::Caller;
use crate::cluster::{self, NodeMachine};
use crate::constants::FIRST_WORKER;
use crate::network::Network;
use crate::process::{Process, STOPS};
use crate::recording::{self, Recording};
use crate::scenario::{Fault, Moment, Pace, Scenario};
use crate::tenants::{self, Board, Tenant};
use crate::{MachineId, Millis, copies, history, hoarder, jobs, one_call, steps, workers};

/// A node stops if a majority has lost entries that the node has applied. Its message then contains
/// this text.
const CONTRADICTED: &str = "the disks of a majority were rolled back";

/// A fault that has begun.
pub(crate) struct ActiveFault {
    pub(crate) fault: Fault,
    pub(crate) machines: Vec<MachineId>,
    /// For a rollback, the disks as they were when the fault began.
    pub(crate) copies: Vec<SimFs>,
    /// For a restore, the backup to restore.
    pub(crate) backup: Option<Vec<u8>>,
}

/// Runs a scenario on a thread of its own, and checks the promises.
pub(crate) fn run(scenario: &Scenario, bug: Option<Bug>) -> Result<Recording, String> {
    let simulate = || {
        if let Some(bug) = bug {
            bug.plant_on_this_thread();
        }
        // The clients draw from this generator.
        fastrand::seed(scenario.seed);
        let mut world = World::new(scenario);
        let _log = log(&world.network);
        let ended = world.advance(scenario.ends).and_then(|()| world.resume());
        let fetched = ended.clone().and_then(|()| world.fetch_histories());
        let mut recording = recording::with(std::mem::take);
        recording.sessions.clear();
        ended.map_err(|why| format!("at {} ms: {why}", world.network.now()))?;
        recording.check_grants()?;
        if !scenario.has_rollback() {
            recording.writes.check()?;
            recording.check_retries()?;
            recording.one_call.check()?;
            recording.attempts.check(scenario.work.ttl)?;
            recording.steps.attempts.check(scenario.steps_ttl())?;
            recording.steps.check_fencing()?;
            recording.reached.extend(recording.attempts.reached());
        }
        let verifier = cluster::verifier(world.nodes.keys().copied(), &world.restored_keys);
        recording.check_certificates(&verifier, scenario.has_rollback())?;
        recording.ledger.check(scenario.work.ttl)?;
        recording.reached.extend(recording.ledger.reached());
        let of_queue = recording.queue.reached.iter();
        recording
            .reached
            .extend(of_queue.map(|state| (*state).to_owned()));
        fetched?;
        for (id, machine) in world
            .nodes
            .iter()
            .filter(|(_, machine)| !machine.may_have_failed)
        {
            if let Some(node) = machine.node() {
                let compared = history::check(node, &recording, scenario.may_forget());
                let compared = compared.map_err(|why| format!("the history of node {id} {why}"))?;
                recording.compared.insert(*id, compared);
            }
        }
        recording.forget_what_varies();
        Ok(recording)
    };
    let simulate = || catch_unwind(AssertUnwindSafe(simulate));
    let result = std::thread::scope(|scope| scope.spawn(simulate).join().unwrap());
    result.unwrap_or_else(|_reported| Err("the simulation itself has panicked".to_owned()))
}

/// With `EPOCH_LOG` set to a filter, prints the log of all processes by simulated time.
fn log(network: &Network) -> Option<tracing::subscriber::DefaultGuard> {
    use tracing_subscriber::fmt::format::Writer;
    use tracing_subscriber::fmt::time::FormatTime;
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

pub(crate) struct World<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) random: fastrand::Rng,
    pub(crate) network: Network,
    pub(crate) pace: Pace,
    pub(crate) nodes: BTreeMap<NodeId, NodeMachine>,
    pub(crate) clients: BTreeMap<MachineId, Process>,
    /// The machine of the engine in `steps.rs`, if the scenario has one.
    pub(crate) step_engine: MachineId,
    /// The faults that have not begun.
    pub(crate) planned: Vec<Fault>,
    pub(crate) active: Vec<ActiveFault>,
    pub(crate) joining: Arc<Mutex<Option<BootstrapFile>>>,
    /// Nodes that have stopped themselves, and stay down.
    pub(crate) stopped: Vec<NodeId>,
    /// The node that an operator removes or replaces.
    pub(crate) removed: Option<NodeId>,
    pub(crate) restored_keys: Vec<VerifyingKey>,
    pub(crate) has_had_leader: bool,
    /// The time of the next step.
    next: Millis,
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
            step_engine: 0,
            planned: scenario.faults.clone(),
            active: Vec::new(),
            joining: Arc::default(),
            stopped: Vec::new(),
            removed: None,
            restored_keys: Vec::new(),
            has_had_leader: false,
            next: 0,
        };
        let board = Board::default();
        let until = scenario.ends;
        cluster::bootstrap_files(scenario.nodes, scenario.tenants > 0)
            .for_each(|bootstrap| world.add_node(bootstrap));
        for _ in 0..scenario.workers {
            world.add_client(|caller| workers::work(caller, scenario.work));
        }
        for _ in 0..scenario.tenants {
            world.add_client(|caller| Tenant::work(caller, board.clone(), until));
        }
        if scenario.tenants > 0 {
            world.add_client(|caller| tenants::operate(caller, board, until));
        }
        if scenario.has_hoarder {
            world.add_client(hoarder::hoard);
        }
        if scenario.has_jobs {
            world.add_client(|caller| jobs::deliver(caller, until));
            world.add_client(|caller| one_call::work(caller, scenario.work.has_sets, until));
        }
        if scenario.has_copies {
            world.network.links().copied = FIRST_WORKER..FIRST_WORKER + scenario.workers;
            world.add_client(|caller| copies::repeat(caller, until));
        }
        if scenario.has_steps {
            world.add_step_engine();
        }
        world.apply_faults();
        world
    }

    fn add_step_engine(&mut self) {
        let ttl = self.scenario.steps_ttl();
        let until = self.scenario.ends;
        let channels = (0..steps::STEP_WORKERS).map(|_| mpsc::unbounded_channel());
        let (workers, orders): (Vec<_>, Vec<_>) = channels.unzip();
        self.step_engine = FIRST_WORKER + self.clients.len() as u64;
        self.add_client(|caller| steps::start_runs(caller, workers, ttl, until));
        for orders in orders {
            self.add_client(|caller| steps::work(caller, orders));
        }
    }

    fn add_node(&mut self, bootstrap: BootstrapFile) {
        let id = bootstrap.node;
        let mut machine = NodeMachine::new(bootstrap, self.pace.flush);
        machine.drift_ppm = self.random.u64(0..500);
        machine.start(&self.network, self.random.u64(..));
        self.nodes.insert(id, machine);
    }

    pub(crate) fn add_client<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        main: impl FnOnce(Caller) -> F,
    ) {
        let machine = FIRST_WORKER + self.clients.len() as u64;
        let main = main(Caller::new(self.network.clone(), machine, self.scenario));
        let process = Process::start(self.random.u64(..), self.network.now(), main);
        self.clients.insert(machine, process);
    }

    pub(crate) fn advance(&mut self, time: Millis) -> Result<(), String> {
        let until = self.next + time;
        (self.next..=until - u64::from(self.next > 0)).try_for_each(|now| self.step(now))
    }

    fn step(&mut self, now: Millis) -> Result<(), String> {
        self.next = now + 1;
        for id in self.network.step(now, &mut self.random) {
            let of_node = self
                .nodes
                .get_mut(&id)
                .and_then(|machine| machine.process.as_mut());
            if let Some(process) = of_node.or(self.clients.get_mut(&id)) {
                process.is_woken = true;
            }
        }
        self.begin_and_end_faults(now);
        if let Some(bootstrap) = { self.joining.lock().take() } {
            self.add_node(bootstrap);
        }
        let is_due = |machine: &NodeMachine| {
            machine
                .process
                .as_ref()
                .is_some_and(|process| process.is_due(now))
        };
        let due = self.nodes.iter().filter(|(_, machine)| is_due(machine));
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.step_node(id, now)?;
        }
        for client in self
            .clients
            .values_mut()
            .filter(|client| client.is_due(now))
        {
            client.step(now, self.scenario.slack)?;
        }
        if self.scenario.expiry_by == Some(now)
            && recording::with(|recording| recording.expiries) == 0
        {
            return Err("the session of a dead worker is still alive".to_owned());
        }
        let is_any_lost = now.is_multiple_of(100) && self.lost().next().is_some();
        match self.scenario.has_rollback() {
            true if is_any_lost => recording::with(|recording| recording.reach("a lost node")),
            // After a rollback, another session can get the same log position, so expiries are not
            // checked.
            true => {}
            false if is_any_lost => {
                return Err("a node that has lost nothing counts as lost".to_owned());
            }
            false => recording::with(|recording| recording.check_expiries(now))?,
        }
        Ok(())
    }

    fn step_node(&mut self, id: NodeId, now: Millis) -> Result<(), String> {
        let scenario = self.scenario;
        let machine = self.nodes.get_mut(&id).unwrap();
        if scenario.flush_jitter > 0 {
            let jitter = self.random.u64(0..scenario.flush_jitter * 2);
            machine.flush_jitter = jitter.saturating_sub(scenario.flush_jitter);
        }
        machine.enter(now);
        // A fault that waited for a `Moment` may have ended the process in the meantime.
        let Some(process) = machine
            .process
            .as_mut()
            .filter(|process| process.is_due(now))
        else {
            return Ok(());
        };
        let stepped =
            tracing::error_span!("node", id).in_scope(|| process.step(now, scenario.slack));
        let entries = recording::with(Recording::take_entries);
        for (entry, events) in entries.iter().filter(|_| !scenario.may_forget()) {
            recording::with(|recording| recording.on_entry(id, entry, events, now))?;
        }
        let has_stopped = match stepped {
            Ok(false) => return Ok(()),
            Ok(true) => false,
            Err(why) if why.contains(CONTRADICTED) && scenario.may_contradict => {
                self.stopped.push(id);
                true
            }
            Err(why) if why.contains(STOPS) && machine.may_have_failed => {
                recording::with(|recording| recording.reach("a stop for a failing disk"));
                true
            }
            Err(why) => return Err(format!("node {id} {why}")),
        };
        if has_stopped {
            machine.crash(machine.disk.restart_process());
            self.apply_faults();
        }
        let (before, seen) = self.check_node(id, now)?;
        for (moment, node) in self.moments(id, before, seen) {
            self.aim(moment, node, now);
        }
        Ok(())
    }

    /// Checks a node after its step. Returns the node's state before and after the step.
    fn check_node(&mut self, id: NodeId, now: Millis) -> Result<(Inspection, Inspection), String> {
        let scenario = self.scenario;
        let machine = self.nodes.get_mut(&id).unwrap();
        machine.enter(now);
        let seen = machine
            .node()
            .map(|node| node.consensus.inspect())
            .unwrap_or_default();
        let before = std::mem::replace(&mut machine.seen, seen);
        // A leadership may begin and end within one step. Its first log entry is then the only sign
        // that it existed.
        let has_leaders_entry = seen.stored.is_some_and(|entry| entry.index > 0);
        self.has_had_leader |= seen.leading.is_some() || has_leaders_entry;
        recording::with(|recording| {
            recording.check_leader(
                id,
                [before.leading, seen.leading],
                now,
                scenario.has_rollback(),
            )?;
            let Some(node) = machine.node().filter(|_| !scenario.may_forget()) else {
                return Ok(());
            };
            if seen.stored != before.stored || seen.leading != before.leading {
                if recording.raft.on_stored(id, seen.stored, &node.consensus) {
                    recording.reach("a truncated log");
                }
                seen.leading
                    .map_or(Ok(()), |own| recording.raft.on_elected(own))?;
            }
            if !scenario.changes_members() {
                recording
                    .raft
                    .check_electable(usize::try_from(scenario.nodes).unwrap())?;
            }
            recording.check_state(id, &node.state.read())
        })?;
        Ok((before, seen))
    }

    /// Returns the `Moment`s that occurred in this step of node `id`, each with the node that it
    /// concerns.
    fn moments(&self, id: NodeId, before: Inspection, seen: Inspection) -> Vec<(Moment, NodeId)> {
        let writer = seen
            .stored
            .filter(|_| seen.stored != before.stored)
            .map(|entry| entry.leadership);
        let overtaken = writer.filter(|writer| {
            let leader = self.nodes.get(&writer.node).map(|machine| machine.seen);
            leader.is_some_and(|leader| {
                leader.leading == Some(*writer) && leader.stored < seen.stored
            })
        });
        let is_new = |has: fn(Inspection) -> bool| has(seen) && !has(before);
        let own = [
            (Moment::Elected, is_new(|node| node.leading.is_some())),
            (
                Moment::Sent,
                is_new(|node| node.leading.is_some() && node.is_flushing),
            ),
            (Moment::Installing, is_new(|node| node.is_installing)),
            (Moment::Joint, is_new(|node| node.is_joint)),
        ];
        let own = own
            .into_iter()
            .filter_map(|(moment, has_come)| has_come.then_some((moment, id)));
        own.chain(overtaken.map(|writer| (Moment::Overtaken, writer.node)))
            .collect()
    }
}
