//! Simulated time, the network between client and nodes, and the scheduler.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use epoch_core::{Reason, SessionId};
use epoch_machine::{Leadership, State, Ttl};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::cluster::{SimNode, SimStep, index};
use super::faults::{ClientPause, Direction, PartitionKind, RunFaults};
use super::history::LeaseHistory;
use super::{PlantedLeaseBug, RUN_MS};

/// True time: the runtime's clock, which is the client's `Instant`, plus the client's suspensions.
pub(super) struct SimTime {
    begun: Instant,
    suspended_ms: AtomicU64,
}

impl SimTime {
    /// Milliseconds of the run.
    pub(super) fn now_ms(&self) -> u64 {
        self.awake_ms() + self.suspended_ms.load(Ordering::Relaxed)
    }

    /// The same without the client's suspensions.
    pub(super) fn awake_ms(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_millis()).unwrap()
    }

    pub(super) fn at(&self, ms: u64) -> Instant {
        let awake_ms = ms.saturating_sub(self.suspended_ms.load(Ordering::Relaxed));
        self.begun + Duration::from_millis(awake_ms)
    }

    /// Sets the time while the runtime's clock stands still.
    fn set(&self, ms: u64) {
        self.suspended_ms
            .store(ms - self.awake_ms(), Ordering::Relaxed);
    }
}

/// A client's request.
#[derive(Debug, Clone)]
pub(super) enum SimRequest {
    /// Begins a stream of keepalives.
    Stream,
    Open {
        open_id: String,
        ttl: Ttl,
        stall_limit: Option<Ttl>,
    },
    KeepAlive {
        id: SessionId,
        progress: Option<u64>,
    },
}

#[derive(Debug, Clone, Copy)]
pub(super) enum SimResponse {
    Stream,
    Opened(SessionId, Ttl),
    Renewed(Ttl),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum NotServed {
    Refused(Reason),
    /// The connection broke.
    Broken,
}

/// A node's answer, and the leader as that node knows it.
pub(super) struct SimAnswer {
    pub(super) result: Result<SimResponse, NotServed>,
    pub(super) leader: Option<usize>,
}

type ReplyCallback = Box<dyn FnOnce(SimAnswer) + Send>;

/// A request in flight.
pub(super) struct SimCall {
    /// The node that the client called, and the one that handles the request.
    via: usize,
    pub(super) node: usize,
    sent_ms: u64,
    /// When it arrived at the leader.
    pub(super) arrived_ms: u64,
    pub(super) request: SimRequest,
    reply: ReplyCallback,
}

pub(super) struct LeaseWorld {
    pub(super) faults: RunFaults,
    pub(super) plant: PlantedLeaseBug,
    pub(super) random: StdRng,
    pub(super) now_ms: u64,
    /// Ordered by time, then by the order of scheduling.
    steps: BTreeMap<(u64, u64), SimStep>,
    scheduled: u64,
    pub(super) nodes: Vec<SimNode>,
    pub(super) state: State,
    /// The leadership that a quorum follows.
    pub(super) leading: Option<Leadership>,
    pub(super) log_index: u64,
    /// The leaderships of the last batches, the latest first.
    pub(super) led: [Option<Leadership>; 2],
    pub(super) open_ids: BTreeMap<String, u128>,
    pub(super) history: LeaseHistory,
}

impl LeaseWorld {
    pub(super) fn new(mut random: StdRng, faults: RunFaults, plant: PlantedLeaseBug) -> Self {
        let nodes = (0..faults.nodes)
            .map(|_| SimNode::boot(&mut random))
            .collect();
        let mut world = Self {
            faults,
            plant,
            random,
            now_ms: 0,
            steps: BTreeMap::new(),
            scheduled: 0,
            nodes,
            state: crate::node::test_values::empty_state(),
            leading: None,
            log_index: 0,
            led: [None; 2],
            open_ids: BTreeMap::new(),
            history: LeaseHistory::default(),
        };
        world.begin();
        world
    }

    pub(super) fn draw(&mut self, up_to: u64) -> u64 {
        self.random.random_range(0..=up_to)
    }

    /// True now and then in a storm.
    pub(super) fn rarely(&mut self) -> bool {
        self.one_in(self.faults.one_in)
    }

    fn one_in(&mut self, count: Option<u64>) -> bool {
        count.is_some_and(|count| self.draw(count - 1) == 0)
    }

    pub(super) fn schedule(&mut self, in_ms: u64, step: SimStep) {
        self.schedule_at(self.now_ms + in_ms, step);
    }

    pub(super) fn schedule_at(&mut self, at_ms: u64, step: SimStep) {
        self.scheduled += 1;
        self.steps.insert((at_ms, self.scheduled), step);
    }

    fn next_ms(&self) -> u64 {
        self.steps.keys().next().map_or(RUN_MS, |(ms, _)| *ms)
    }

    /// Runs all steps that are due by `now_ms`.
    fn run(&mut self, now_ms: u64) {
        while self.next_ms() <= now_ms
            && let Some(((at_ms, _), step)) = self.steps.pop_first()
        {
            self.now_ms = self.now_ms.max(at_ms);
            self.step(step);
        }
        self.now_ms = now_ms;
    }

    /// Pauses the client while everything else continues.
    fn pause(&mut self, pause: ClientPause, time: &SimTime) {
        let suspended_ms = time.suspended_ms.load(Ordering::Relaxed);
        self.history.pauses.push(pause);
        while self.next_ms() <= pause.until_ms {
            let at_ms = self.next_ms().max(self.now_ms);
            time.set(at_ms);
            self.run(at_ms);
        }
        time.set(pause.until_ms);
        self.run(pause.until_ms);
        if !pause.suspended {
            time.suspended_ms.store(suspended_ms, Ordering::Relaxed);
        }
    }

    /// When a message sent now arrives. If it is lost, the error is when the connection breaks, if
    /// it does.
    fn transit(&mut self, node: usize, direction: Direction) -> Result<u64, Option<u64>> {
        let (min_ms, max_ms) = (self.faults.delay_ms_min, self.faults.delay_ms_max);
        let mut arrives_ms = self.now_ms + min_ms + self.draw(max_ms - min_ms);
        if direction == Direction::ToClient && self.one_in(self.faults.late_one_in) {
            arrives_ms += self.draw(3_000);
        }
        if self.rarely() {
            if self.draw(1) == 0 {
                return Err(None);
            }
            arrives_ms += self.draw(5_000);
        }
        let mut result = Ok(arrives_ms);
        for partition in self
            .faults
            .partitions
            .iter()
            .filter(|partition| partition.node == node)
        {
            let hit = partition.from_ms <= arrives_ms && self.now_ms < partition.until_ms;
            if !hit || partition.direction.is_some_and(|only| only != direction) {
                continue;
            }
            result = match (partition.kind, result) {
                (PartitionKind::Breaks, _) => {
                    return Err(Some(self.now_ms.max(partition.from_ms) + 1));
                }
                (PartitionKind::Loses, _) | (PartitionKind::Holds, Err(_)) => Err(None),
                (PartitionKind::Holds, Ok(held_ms)) => Ok(held_ms.max(partition.until_ms + 1)),
            };
        }
        result
    }

    /// The client sends a request to a node.
    fn send(&mut self, node: usize, request: SimRequest, reply: ReplyCallback) {
        let call = SimCall {
            via: node,
            node,
            sent_ms: self.now_ms,
            arrived_ms: 0,
            request,
            reply,
        };
        match self.transit(node, Direction::ToNode) {
            Ok(arrives_ms) => self.schedule_at(arrives_ms, SimStep::Arrive(call)),
            Err(Some(at_ms)) => self.schedule_at(at_ms, broken(call)),
            Err(None) => {}
        }
    }

    /// A node sends its answer.
    pub(super) fn reply(&mut self, call: SimCall, result: Result<SimResponse, Reason>) {
        let answer = SimAnswer {
            result: result.map_err(NotServed::Refused),
            leader: self.serving().map(index),
        };
        match self.transit(call.via, Direction::ToClient) {
            Ok(arrives_ms) => self.schedule_at(arrives_ms, SimStep::Deliver(call, answer)),
            Err(Some(at_ms)) => self.schedule_at(at_ms, broken(call)),
            Err(None) => {}
        }
    }

    /// The answer reaches the client.
    pub(super) fn deliver(&mut self, call: SimCall, answer: SimAnswer) {
        if let (SimRequest::KeepAlive { id, .. }, Ok(_)) = (&call.request, &answer.result) {
            self.history.acknowledged(*id, call.sent_ms, self.now_ms);
        }
        (call.reply)(answer);
    }
}

fn broken(call: SimCall) -> SimStep {
    let (result, leader) = (Err(NotServed::Broken), None);
    SimStep::Deliver(call, SimAnswer { result, leader })
}

/// The world, shared between the gRPC services and the task that drives it.
pub(super) struct SimHandle {
    pub(super) time: Arc<SimTime>,
    world: Mutex<LeaseWorld>,
    asked: Notify,
    ended: Notify,
}

impl SimHandle {
    pub(super) fn new(world: LeaseWorld) -> Self {
        Self {
            time: Arc::new(SimTime {
                begun: Instant::now(),
                suspended_ms: AtomicU64::new(0),
            }),
            world: Mutex::new(world),
            asked: Notify::new(),
            ended: Notify::new(),
        }
    }

    pub(super) fn with<T>(&self, work: impl FnOnce(&mut LeaseWorld) -> T) -> T {
        work(&mut self.world.lock().unwrap())
    }

    /// A request leaves the client.
    pub(super) fn send(
        &self,
        node: usize,
        request: SimRequest,
        reply: impl FnOnce(SimAnswer) + Send + 'static,
    ) {
        self.with(|world| {
            world.run(self.time.now_ms());
            world.send(node, request, Box::new(reply));
        });
        self.asked.notify_one();
    }

    /// Advances the world with the runtime's clock until the run ends.
    pub(super) async fn drive(self: Arc<Self>) {
        let pauses = self.with(|world| world.faults.pauses.clone());
        let mut pauses = pauses.into_iter().peekable();
        loop {
            let now_ms = self.time.now_ms();
            let next_ms = self.with(|world| {
                world.run(now_ms);
                world.next_ms()
            });
            if now_ms >= RUN_MS {
                self.ended.notify_one();
                return;
            }
            if let Some(pause) = pauses.next_if(|pause| pause.from_ms <= now_ms) {
                self.with(|world| world.pause(pause, &self.time));
                if !pause.suspended {
                    tokio::time::advance(Duration::from_millis(pause.until_ms - now_ms)).await;
                }
                continue;
            }
            let pause_ms = pauses.peek().map_or(RUN_MS, |pause| pause.from_ms);
            let wake = self.time.at(next_ms.min(pause_ms).min(RUN_MS));
            tokio::select! {
                biased;
                () = self.asked.notified() => {}
                () = sleep_until(wake) => {}
            }
        }
    }

    pub(super) async fn ended(&self) {
        self.ended.notified().await;
    }
}
