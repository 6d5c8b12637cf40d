//! Checks promise P6 (no early loss of a session) with one session and two nodes that lead in turn.
//!
//! Replication is not modelled: an entry is committed if its proposer leads. The real state machine
//! decides whether the batch takes effect.

use std::collections::BTreeSet;

use epoch_core::OpenId;
use epochd_machine::commands::Expire;
use epochd_machine::{Batch, Command, EntryId, Leadership, Outcome, SessionKey, apply};
use stateright::{Model, Property};
use uuid::Uuid;

use crate::machine::{self, TICK};
use crate::rule::SafetyRule;

/// The session's time to live, in ticks of half a second.
const TTL: u64 = 2;
/// The extra time that a new leader allows.
const GRACE: u64 = 2;
const FIRST: Leadership = Leadership { term: 1, node: 1 };

#[derive(Debug)]
pub(crate) struct SessionModel {
    pub(crate) removed: Option<SafetyRule>,
    pub(crate) ticks: u64,
    pub(crate) terms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct LeaseState {
    tick: u64,
    /// The leader that a quorum follows.
    leader: Leadership,
    /// Each node's lease for the session. A node has one while it leads, or while it does not know
    /// yet that it was deposed.
    leases: [Option<LeaderLease>; 2],
    /// Expiries that wait to be proposed, each with the leadership that queued it.
    queued: BTreeSet<Leadership>,
    /// When the last acknowledged keepalive, or the Open, arrived.
    acknowledged: u64,
    expired: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct LeaderLease {
    leadership: Leadership,
    deadline: u64,
    expiring: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum LeaseStep {
    Tick,
    KeepAlive,
    /// A node finds that the session's time has run out.
    RunOut {
        node: usize,
    },
    Elect {
        node: usize,
    },
    Propose {
        queued: Leadership,
    },
}

impl SessionModel {
    /// Describes the bounds of the checker's search.
    pub(crate) fn bounds(&self) -> String {
        format!("ticks {}, terms {}", self.ticks, self.terms)
    }
}

/// The index of the leadership's node. Node ids count from 1.
fn place(leadership: Leadership) -> usize {
    usize::try_from(leadership.node).unwrap() - 1
}

/// Whether an Expire ends the session if its batch was made under the leadership `made`, and
/// written to the log under the leadership `written`.
fn takes_effect(made: Leadership, written: Leadership) -> bool {
    let mut state = machine::state();
    let mut applied = |index, made, written, command| {
        let batch = Batch {
            leadership: made,
            wall_ms: Some(0),
            commands: vec![command],
        };
        let leadership = written;
        apply(&mut state, EntryId { leadership, index }, &batch)
    };
    applied(1, FIRST, FIRST, machine::open(OpenId(Uuid::nil()))).unwrap();
    let session = SessionKey {
        index: 1,
        offset: 0,
    };
    let expired = applied(
        2,
        made,
        written,
        Command::Expire(Expire {
            session,
            stalled: false,
        }),
    );
    expired.is_ok_and(|applied| {
        matches!(
            applied.outcomes[..],
            [Outcome::Expired { expired: true, .. }]
        )
    })
}

impl Model for SessionModel {
    type State = LeaseState;
    type Action = LeaseStep;

    fn init_states(&self) -> Vec<LeaseState> {
        let lease = LeaderLease {
            leadership: FIRST,
            deadline: TTL,
            expiring: false,
        };
        vec![LeaseState {
            tick: 0,
            leader: FIRST,
            leases: [Some(lease), None],
            queued: BTreeSet::new(),
            acknowledged: 0,
            expired: false,
        }]
    }

    fn actions(&self, state: &LeaseState, actions: &mut Vec<LeaseStep>) {
        if state.expired {
            return;
        }
        if state.tick < self.ticks {
            actions.push(LeaseStep::Tick);
        }
        actions.push(LeaseStep::KeepAlive);
        for node in 0..2 {
            actions.push(LeaseStep::RunOut { node });
            if state.leader.term < self.terms {
                actions.push(LeaseStep::Elect { node });
            }
        }
        let queued = state.queued.iter();
        actions.extend(queued.map(|queued| LeaseStep::Propose { queued: *queued }));
    }

    fn next_state(&self, before: &LeaseState, action: LeaseStep) -> Option<LeaseState> {
        let mut state = before.clone();
        match action {
            LeaseStep::Tick => state.tick += 1,
            LeaseStep::KeepAlive => {
                // This models the leadership check: a keepalive is acknowledged only by the node
                // that a quorum follows.
                let lease = state.leases[place(state.leader)].as_mut()?;
                if lease.expiring {
                    return None;
                }
                lease.deadline = lease.deadline.max(state.tick + TTL);
                state.acknowledged = state.tick;
            }
            LeaseStep::RunOut { node } => {
                let lease = state.leases[node].as_mut()?;
                if lease.expiring || state.tick < lease.deadline {
                    return None;
                }
                lease.expiring = true;
                state.queued.insert(lease.leadership);
            }
            LeaseStep::Elect { node } => {
                state.leader = Leadership {
                    term: state.leader.term + 1,
                    node: u64::try_from(node).unwrap() + 1,
                };
                state.leases[node] = Some(LeaderLease {
                    leadership: state.leader,
                    deadline: state.tick + TTL + GRACE,
                    expiring: false,
                });
            }
            LeaseStep::Propose { queued } => {
                state.queued.remove(&queued);
                let made = if self.removed == Some(SafetyRule::LeadershipStamp) {
                    state.leader
                } else {
                    queued
                };
                state.expired =
                    queued.node == state.leader.node && takes_effect(made, state.leader);
            }
        }
        Some(state)
    }

    fn format_step(&self, before: &LeaseState, action: LeaseStep) -> Option<String> {
        let after = self.next_state(before, action.clone())?;
        Some(match action {
            LeaseStep::Tick => TICK.to_owned(),
            LeaseStep::KeepAlive => {
                format!("Node {} acknowledges a keepalive.", before.leader.node)
            }
            LeaseStep::RunOut { node } => format!(
                "On node {} the session's lease runs out, and an `Expire` is queued.",
                node + 1
            ),
            LeaseStep::Elect { node } => format!(
                "Node {} is elected in term {}, and gives the session a full TTL.",
                node + 1,
                after.leader.term
            ),
            LeaseStep::Propose { queued } => format!(
                "Node {} proposes the `Expire` that was queued in term {}: the session {}.",
                queued.node,
                queued.term,
                if after.expired { "ends" } else { "goes on" }
            ),
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("P6", |_, state: &LeaseState| {
            !state.expired || state.tick >= state.acknowledged + TTL
        })]
    }
}
