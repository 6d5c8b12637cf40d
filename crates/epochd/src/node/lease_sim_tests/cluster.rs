//! The simulated cluster: its nodes, and the steps that the scheduler runs on them.

use std::time::Duration;

use epoch_core::{OpenId, Reason, SessionId};
use epoch_machine::{
    Applied, Batch, Command, Entry, GrantEventKind, Leadership, SessionKey, StateEvent, Ttl, apply,
};
use rand::RngExt as _;
use rand::rngs::StdRng;
use uuid::Uuid;

use super::PlantedLeaseBug;
use super::faults::FaultPlan;
use super::history::DRIFT_PPM_MAX;
use super::world::{LeaseWorld, SimAnswer, SimCall, SimRequest, SimResponse};
use crate::node::leases::Leases;
use crate::node::note_sequence::SentNotes;
use crate::node::renewals::{NoteSource, RenewalTable};
use crate::node::test_values::open;

/// As in `timers`.
const TICK_MS: u64 = 50;
const GAP_MAX: Duration = Duration::from_millis(250);
/// The longest wait of a keepalive for its leadership check.
pub(super) const CHECK_MS: u64 = 100;
/// How often the leader sends a note, even an empty one.
const NOTE_MS: u64 = 250;
/// The shortest time between two node restarts.
pub(super) const RESTART_MS: u64 = 2_000;
pub(super) const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// The session that waits for every scope. It is opened by the first log entry.
pub(super) const RIVAL: SessionId = SessionId {
    open_id: OpenId(Uuid::from_u128(3)),
    index: 1,
    offset: 0,
};

pub(super) struct SimNode {
    pub(super) leases: Leases,
    pub(super) renewals: RenewalTable,
    pub(super) sent: SentNotes,
    pub(super) serving: Option<Leadership>,
    /// The last leader that it followed. Survives a restart.
    pub(super) voted: Option<Leadership>,
    pub(super) paused_until_ms: u64,
    /// Each machine has its own boot time and clock speed.
    booted_ms: u64,
    drift_ppm: u64,
}

impl SimNode {
    pub(super) fn boot(random: &mut StdRng) -> Self {
        let booted_ms = random.random_range(10_000..10_000_000);
        Self {
            leases: Leases::default(),
            renewals: RenewalTable::new(Duration::from_millis(booted_ms)),
            sent: SentNotes::default(),
            serving: None,
            voted: None,
            paused_until_ms: 0,
            booted_ms,
            drift_ppm: random.random_range(0..=DRIFT_PPM_MAX),
        }
    }
}

/// A session, and the result of the leader's attempt to renew it.
pub(super) type RenewAttempt = (SessionId, Result<Ttl, Reason>);

/// A scheduled event.
pub(super) enum SimStep {
    Elect(u64),
    Depose(Leadership),
    /// A node does something, once it is not paused.
    At(usize, NodeAction),
    /// A quorum answers the leadership check for a keepalive.
    Check(SimCall, Leadership, RenewAttempt),
    /// A majority notes a renewal.
    Note(SimCall, Leadership, RenewAttempt),
    /// A proposal is committed, or not.
    Open(SimCall, Leadership, Duration),
    Expire(Leadership, Vec<SessionKey>),
    /// Somebody closes a session.
    Close,
    Arrive(SimCall),
    Deliver(SimCall, SimAnswer),
}

pub(super) enum NodeAction {
    StartServing(Leadership),
    StopServing(Leadership),
    Pause,
    Restart,
    Tick,
    Note(Vec<StateEvent>),
    ExpirySettled(Leadership, Vec<SessionKey>, bool),
    Serve(SimCall),
    Acknowledge(SimCall, Leadership, RenewAttempt),
    Opened(SimCall, SessionId, Leadership, Duration, bool),
}

impl LeaseWorld {
    /// Opens the rival session that waits for every scope, and schedules the first steps.
    pub(super) fn begin(&mut self) {
        let first = Leadership { term: 0, node: 0 };
        self.leading = Some(first);
        self.commit(first, vec![open(RIVAL.open_id.0.as_u128(), DAY_MS, None)]);
        self.leading = None;
        self.history.leaderless(0);
        self.schedule(0, SimStep::Elect(1));
        for node in 0..self.nodes.len() {
            self.schedule(TICK_MS, SimStep::At(node, NodeAction::Tick));
            if self.faults.node_pause_ms_max > 0 {
                let in_ms = self.draw(20_000);
                self.schedule(in_ms, SimStep::At(node, NodeAction::Pause));
            }
        }
        if self.faults.kind == FaultPlan::Churn {
            self.schedule(RESTART_MS, SimStep::At(0, NodeAction::Restart));
        }
        if let Some(close_ms) = self.faults.close_ms {
            self.schedule_at(close_ms, SimStep::Close);
        }
    }

    pub(super) fn step(&mut self, step: SimStep) {
        match step {
            SimStep::Elect(term) => self.elect(term),
            SimStep::Depose(leadership) => self.depose(leadership),
            SimStep::At(node, act) => match self.nodes[node].paused_until_ms {
                until_ms if until_ms > self.now_ms => {
                    self.schedule_at(until_ms, SimStep::At(node, act))
                }
                _ => self.act(node, act),
            },
            SimStep::Check(call, leadership, asked) => {
                let confirmed = self.leading == Some(leadership) && !self.rarely();
                if confirmed || self.plant == PlantedLeaseBug::StaleLeader {
                    let in_ms = self.draw(20);
                    self.schedule(in_ms, SimStep::Note(call, leadership, asked));
                } else {
                    let refused = (asked.0, Err(Reason::NoQuorum));
                    let refused = NodeAction::Acknowledge(call, leadership, refused);
                    self.schedule(0, SimStep::At(index(leadership), refused));
                }
            }
            SimStep::Note(call, leadership, asked) => self.note(call, leadership, asked),
            SimStep::Open(call, leadership, arrived) => self.open(call, leadership, arrived),
            SimStep::Expire(leadership, sessions) => self.expire(leadership, sessions),
            SimStep::Close => self.close(),
            SimStep::Arrive(call) => self.step(SimStep::At(call.node, NodeAction::Serve(call))),
            SimStep::Deliver(call, answer) => self.deliver(call, answer),
        }
    }

    fn act(&mut self, node: usize, act: NodeAction) {
        let now = self.clock(node);
        match act {
            NodeAction::StartServing(leadership) => self.start_serving(leadership, now),
            NodeAction::StopServing(leadership) => {
                let node = &mut self.nodes[node];
                if node.serving == Some(leadership) {
                    node.serving = None;
                    node.leases.end();
                }
            }
            NodeAction::Pause => {
                let pause_ms = self.draw(self.faults.node_pause_ms_max);
                self.nodes[node].paused_until_ms = self.now_ms + pause_ms;
                let in_ms = self.draw(20_000);
                self.schedule(in_ms, SimStep::At(node, NodeAction::Pause));
            }
            NodeAction::Restart => self.restart(node, now),
            NodeAction::Tick => self.tick(node, now),
            NodeAction::Note(events) => {
                for event in &events {
                    self.nodes[node].leases.on_event(event, now);
                    self.nodes[node].renewals.on_event(event, now);
                }
            }
            NodeAction::ExpirySettled(leadership, sessions, done) => {
                self.nodes[node].leases.settle(leadership, &sessions, done);
            }
            NodeAction::Serve(call) => self.serve(node, call, now),
            NodeAction::Acknowledge(call, leadership, (id, renewed)) => {
                let renewed = match self.state.session(&id) {
                    Some(_) if self.nodes[node].serving != Some(leadership) => {
                        Err(Reason::NoLeader)
                    }
                    Some(_) => renewed,
                    None => renewed.and(Err(Reason::SessionExpired)),
                };
                if renewed.is_ok() {
                    self.history.renewed(id, call.arrived_ms);
                }
                let served = renewed.map(|ttl| match call.request {
                    SimRequest::Open { .. } => SimResponse::Opened(id, ttl),
                    SimRequest::KeepAlive { .. } | SimRequest::Stream => SimResponse::Renewed(ttl),
                });
                self.reply(call, served);
            }
            NodeAction::Opened(call, id, leadership, arrived, new) => {
                self.history.arrived(id, call.arrived_ms);
                let leases = &mut self.nodes[node].leases;
                leases.opened(SessionKey::from(&id), arrived);
                let renewed = self.renew(node, (id, None), leadership, arrived);
                // A new session has no earlier note that could be too old.
                match new {
                    true => self.act(
                        node,
                        NodeAction::Acknowledge(call, leadership, (id, renewed)),
                    ),
                    false => self.schedule(0, SimStep::Note(call, leadership, (id, renewed))),
                }
            }
        }
    }

    /// A node's lease clock.
    pub(super) fn clock(&self, node: usize) -> Duration {
        let node = &self.nodes[node];
        let micros = (node.booted_ms + self.now_ms) * 1_000;
        Duration::from_micros(micros + self.now_ms * node.drift_ppm / 1_000)
    }

    fn tick(&mut self, node: usize, now: Duration) {
        self.schedule(TICK_MS, SimStep::At(node, NodeAction::Tick));
        let Some(leadership) = self.nodes[node].serving else {
            return;
        };
        if self.now_ms % NOTE_MS < TICK_MS {
            self.send_note(leadership, &Vec::new());
        }
        let due = self.nodes[node].leases.tick(now, GAP_MAX);
        if !due.is_empty() {
            let in_ms = self.draw(self.faults.log_ms_max);
            self.schedule(in_ms, SimStep::Expire(leadership, due));
        }
    }

    /// Commits a batch under the current leader. It is void unless that leader proposed it.
    pub(super) fn commit(
        &mut self,
        leadership: Leadership,
        commands: Vec<Command>,
    ) -> Option<Applied> {
        let entry = Entry {
            leadership: self.leading?,
            index: self.log_index + 1,
        };
        let batch = Batch {
            leadership,
            wall_ms: Some(1_800_000_000_000 + self.now_ms),
            commands,
        };
        let applied = apply(&mut self.state, entry, &batch).ok()?;
        self.log_index = entry.index;
        if self.led[0] != Some(leadership) {
            self.led = [Some(leadership), self.led[0]];
        }
        for event in &applied.events {
            if let StateEvent::Grant(grant) = event
                && grant.kind == GrantEventKind::Granted
                && let Some((_, id)) = &grant.who
            {
                self.history.granted(grant.scope.as_str(), *id, self.now_ms);
            }
        }
        for node in 0..self.nodes.len() {
            let events = applied.events.clone();
            self.schedule(1, SimStep::At(node, NodeAction::Note(events)));
        }
        Some(applied)
    }
}

/// The members never change in these runs.
pub(super) fn source(leadership: Leadership) -> NoteSource {
    NoteSource {
        leadership,
        membership: 0,
    }
}

/// Nodes count from 0 in these runs.
pub(super) fn index(leadership: Leadership) -> usize {
    usize::try_from(leadership.node).unwrap()
}
