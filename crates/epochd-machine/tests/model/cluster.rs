//! Checks promise P1 (epochs are unique and rising) with three nodes whose disks can be silently
//! rolled back.
//!
//! Raft is reduced to votes, log replacement, and when a leader answers.
//! The epochs come from the real state machine.

mod story;

use std::fmt;

use epochd_machine::Leadership;
use stateright::{Model, Property};

use crate::machine::EpochSource;
use crate::rule::SafetyRule;

/// After its start, a node takes no part in Raft for this long (the "quiet second"). The unit is
/// ticks of half a second.
const QUIET: u64 = 2;
/// How many ticks a leader keeps sending after its last acknowledgement. The real limit, 900 ms, is
/// between one tick and two.
const SILENCE_AFTER: u64 = 1;
const NODES: usize = 3;
const FIRST: Leadership = Leadership { term: 1, node: 1 };

/// How many ticks each node's clock is ahead. Clocks that agree differ by at most one.
const AHEAD: [u64; NODES] = [1, 1, 0];

/// The maximum number of each kind of step.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterBounds {
    pub(crate) ticks: u64,
    pub(crate) acquires: usize,
    pub(crate) elections: u64,
    pub(crate) rollbacks: u64,
    pub(crate) late_appends: u64,
    pub(crate) late_votes: u64,
    /// How many answers may wait for a slow flush. If this is above 0, heartbeats keep the leader
    /// in contact meanwhile.
    pub(crate) late_answers: u64,
}

impl fmt::Display for ClusterBounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            ticks,
            acquires,
            elections,
            rollbacks,
            late_appends,
            late_votes,
            late_answers,
        } = self;
        write!(
            f,
            "ticks {ticks}, acquires {acquires}, elections {elections}, rollbacks {rollbacks}, \
             late appends {late_appends}, late votes {late_votes}, late answers {late_answers}"
        )
    }
}

#[derive(Debug)]
pub(crate) struct ClusterModel {
    pub(crate) removed: Option<SafetyRule>,
    pub(crate) bounds: ClusterBounds,
    /// Whether unanswered callers retry, and receive the result of their first try.
    pub(crate) retries: bool,
    pub(crate) machine: EpochSource,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ClusterState {
    tick: u64,
    nodes: [ModelNode; NODES],
    /// Every acquire that was proposed. Logs refer to them by index.
    acquires: Vec<ProposedAcquire>,
    delayed_append: Option<SentAppend>,
    /// An append that a follower has stored, and whose answer is in flight.
    delayed_answer: Option<SentAppend>,
    /// A vote in flight to its candidate.
    delayed_vote: Option<Leadership>,
    elections: u64,
    rollbacks: u64,
    late_appends: u64,
    late_votes: u64,
    late_answers: u64,
    broken: bool,
}

/// An append in flight.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct SentAppend {
    leadership: Leadership,
    log: Vec<u8>,
    sent: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ModelNode {
    /// The highest leadership that the node has voted for or followed. It is on the disk.
    vote: Leadership,
    /// The node's log, which is on the disk.
    log: Vec<u8>,
    quiet_until: u64,
    /// While the node leads, the tick of the last acknowledgement by a quorum.
    leading: Option<u64>,
}

/// One acquire, in a batch of its own. The scope is free again at the end of that batch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ProposedAcquire {
    leadership: Leadership,
    wall_ms: u64,
    epoch: u64,
    /// The highest epoch that any caller had received when this was proposed.
    after: u64,
    /// Whether the acquire's caller has been given the epoch.
    given: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ClusterStep {
    Tick,
    Propose {
        leader: usize,
    },
    Append {
        leader: usize,
        to: usize,
    },
    DelayAppend {
        leader: usize,
    },
    /// The append that is in flight arrives at node `to`. `acknowledged` says whether the reply
    /// reaches the leader.
    ArriveAppend {
        to: usize,
        acknowledged: bool,
    },
    Heartbeat {
        leader: usize,
        to: usize,
    },
    DelayAnswer {
        leader: usize,
        to: usize,
    },
    ArriveAnswer,
    Elect {
        node: usize,
        voter: usize,
    },
    DelayVote {
        node: usize,
        voter: usize,
    },
    ArriveVote,
    RollBack {
        node: usize,
        entries: usize,
    },
}

impl ClusterModel {
    fn has(&self, rule: SafetyRule) -> bool {
        self.removed != Some(rule)
    }

    fn may_speak(&self, state: &ClusterState, leader: usize) -> bool {
        state.nodes[leader].leading.is_some_and(|acknowledged| {
            !self.has(SafetyRule::Silence) || state.tick <= acknowledged + SILENCE_AFTER
        })
    }

    fn is_quiet(&self, state: &ClusterState, node: usize, rule: SafetyRule) -> bool {
        self.has(rule) && state.tick < state.nodes[node].quiet_until
    }

    /// Whether there is still a leader who would answer the acquire's caller.
    fn may_be_given(&self, state: &ClusterState, acquire: &ProposedAcquire) -> bool {
        let leads = |node: &ModelNode| node.leading.is_some() && node.vote == acquire.leadership;
        !acquire.given && (self.retries || state.nodes.iter().any(leads))
    }

    fn tick(&self, state: &mut ClusterState) {
        state.tick += 1;
        for node in 0..NODES {
            if !self.may_speak(state, node) && self.has(SafetyRule::StepDown) {
                state.nodes[node].leading = None;
            }
            // Clear a deadline that has passed. Otherwise states that behave the same would compare
            // as different.
            if state.nodes[node].quiet_until <= state.tick {
                state.nodes[node].quiet_until = 0;
            }
        }
    }

    fn propose(&self, state: &mut ClusterState, leader: usize) {
        let wall_ms = if self.has(SafetyRule::ClockStamp) {
            state.tick + AHEAD[leader]
        } else {
            0
        };
        let node = &mut state.nodes[leader];
        let acquires = node.log.iter().map(|id| &state.acquires[usize::from(*id)]);
        let mut walls: Vec<u64> = acquires.map(|acquire| acquire.wall_ms).collect();
        walls.push(wall_ms);
        if !self.has(SafetyRule::RowDrop) {
            // Keep only the latest time, as if the scope's row had been dropped.
            walls = walls.into_iter().max().into_iter().collect();
        }
        let given = state.acquires.iter().filter(|acquire| acquire.given);
        let after = given.map(|acquire| acquire.epoch).max().unwrap_or(0);
        node.log.push(u8::try_from(state.acquires.len()).unwrap());
        state.acquires.push(ProposedAcquire {
            leadership: node.vote,
            wall_ms,
            epoch: self.machine.epoch(&walls),
            after,
            given: false,
        });
    }

    /// A follower acknowledges an append. Together with the leader that is a quorum, so the entries
    /// are committed and their callers are answered.
    fn acknowledged(&self, state: &mut ClusterState, append: &SentAppend) {
        let node = &mut state.nodes[place(append.leadership)];
        if node.vote != append.leadership || node.leading.is_none() {
            return;
        }
        node.leading = node.leading.max(Some(append.sent));
        for id in append.log.iter().map(|id| usize::from(*id)) {
            let ProposedAcquire {
                epoch,
                after,
                given,
                leadership,
                ..
            } = state.acquires[id];
            if given || leadership != node.vote && !self.retries {
                continue;
            }
            let mut others = state.acquires.iter().filter(|other| other.given);
            state.broken |= epoch <= after || others.any(|other| other.epoch == epoch);
            state.acquires[id].given = true;
        }
    }
}

impl ClusterState {
    fn append_of(&self, leader: usize) -> SentAppend {
        let ModelNode { vote, log, .. } = &self.nodes[leader];
        SentAppend {
            leadership: *vote,
            log: log.clone(),
            sent: self.tick,
        }
    }

    fn last(&self, node: usize) -> (Option<Leadership>, usize) {
        let log = &self.nodes[node].log;
        let last = log.last().map(|id| &self.acquires[usize::from(*id)]);
        (last.map(|acquire| acquire.leadership), log.len())
    }

    /// Delivers a leader's log to a node. The node refuses the log if it knows of a later
    /// leadership.
    fn append(&mut self, to: usize, append: &SentAppend) -> Option<()> {
        let SentAppend {
            leadership, log, ..
        } = append;
        let node = &mut self.nodes[to];
        if node.vote > *leadership {
            return None;
        }
        if node.vote < *leadership {
            node.vote = *leadership;
            node.leading = None;
        }
        // Raft compares the ids of entries, not their contents.
        let leadership_of = |id: &u8| self.acquires[usize::from(*id)].leadership;
        let pairs = node.log.iter().zip(log);
        let same = pairs.take_while(|(own, new)| leadership_of(own) == leadership_of(new));
        let same = same.count();
        if same < log.len() {
            node.log.truncate(same);
            node.log.extend_from_slice(&log[same..]);
        }
        Some(())
    }

    /// Both nodes store the new vote. Neither leads yet.
    fn vote(&mut self, node: usize, voter: usize) -> Leadership {
        let known = self.nodes[node].vote.max(self.nodes[voter].vote);
        let vote = Leadership {
            term: known.term + 1,
            node: number(node),
        };
        for node in [node, voter] {
            self.nodes[node].vote = vote;
            self.nodes[node].leading = None;
        }
        vote
    }

    fn roll_back(&mut self, node: usize, entries: usize) {
        self.rollbacks += 1;
        self.nodes[node].log.truncate(entries);
        let (last, _) = self.last(node);
        let node = &mut self.nodes[node];
        node.vote = last.unwrap_or(FIRST);
        node.quiet_until = self.tick + QUIET;
        node.leading = None;
    }
}

impl Model for ClusterModel {
    type State = ClusterState;
    type Action = ClusterStep;

    fn init_states(&self) -> Vec<ClusterState> {
        let node = |leading| ModelNode {
            vote: FIRST,
            log: Vec::new(),
            quiet_until: 0,
            leading,
        };
        vec![ClusterState {
            tick: 0,
            nodes: [node(Some(0)), node(None), node(None)],
            acquires: Vec::new(),
            delayed_append: None,
            delayed_answer: None,
            delayed_vote: None,
            elections: 0,
            rollbacks: 0,
            late_appends: 0,
            late_votes: 0,
            late_answers: 0,
            broken: false,
        }]
    }

    fn actions(&self, state: &ClusterState, actions: &mut Vec<ClusterStep>) {
        let bounds = &self.bounds;
        let may_be_given = |acquire| self.may_be_given(state, acquire);
        if state.acquires.len() == bounds.acquires && !state.acquires.iter().any(may_be_given) {
            return;
        }
        if state.tick < bounds.ticks {
            actions.push(ClusterStep::Tick);
        }
        if state.delayed_vote.is_some() {
            actions.push(ClusterStep::ArriveVote);
        }
        if state.delayed_answer.is_some() {
            actions.push(ClusterStep::ArriveAnswer);
        }
        for node in 0..NODES {
            let others = (0..NODES).filter(|other| *other != node);
            if self.may_speak(state, node) {
                let leader = node;
                if state.acquires.len() < bounds.acquires {
                    actions.push(ClusterStep::Propose { leader });
                }
                actions.extend(others.clone().map(|to| ClusterStep::Append { leader, to }));
                for to in others.clone() {
                    if state.delayed_answer.is_some() {
                        actions.push(ClusterStep::Heartbeat { leader, to });
                    }
                    if state.late_answers < bounds.late_answers {
                        actions.push(ClusterStep::DelayAnswer { leader, to });
                    }
                }
                if state.late_appends < bounds.late_appends && !state.nodes[leader].log.is_empty() {
                    actions.push(ClusterStep::DelayAppend { leader });
                }
            }
            if let Some(append) = &state.delayed_append
                && append.leadership.node != number(node)
            {
                let to = node;
                actions.push(ClusterStep::ArriveAppend {
                    to,
                    acknowledged: false,
                });
                // Deliver the append only in a later tick. Delivery within the same tick would be
                // the same as an append without delay.
                if append.sent < state.tick {
                    actions.push(ClusterStep::ArriveAppend {
                        to,
                        acknowledged: true,
                    });
                }
            }
            if state.elections < bounds.elections {
                actions.extend(
                    others
                        .clone()
                        .map(|voter| ClusterStep::Elect { node, voter }),
                );
            }
            if state.late_votes < bounds.late_votes {
                actions.extend(others.map(|voter| ClusterStep::DelayVote { node, voter }));
            }
            if state.rollbacks < bounds.rollbacks {
                let entries = 0..=state.nodes[node].log.len();
                actions.extend(entries.map(|entries| ClusterStep::RollBack { node, entries }));
            }
        }
    }

    fn next_state(&self, before: &ClusterState, action: ClusterStep) -> Option<ClusterState> {
        let is_quiet = |node, rule| self.is_quiet(before, node, rule);
        match action {
            ClusterStep::Append { to, .. }
            | ClusterStep::ArriveAppend { to, .. }
            | ClusterStep::Heartbeat { to, .. }
            | ClusterStep::DelayAnswer { to, .. }
                if is_quiet(to, SafetyRule::QuietAcknowledgements) =>
            {
                return None;
            }
            ClusterStep::Elect { node, voter } | ClusterStep::DelayVote { node, voter }
                if is_quiet(node, SafetyRule::QuietVotes)
                    || is_quiet(voter, SafetyRule::QuietVotes)
                    || before.last(node) < before.last(voter) =>
            {
                return None;
            }
            _ => {}
        }
        let mut state = before.clone();
        match action {
            ClusterStep::Tick => self.tick(&mut state),
            ClusterStep::Propose { leader } => self.propose(&mut state, leader),
            ClusterStep::Append { leader, to } => {
                let append = before.append_of(leader);
                state.append(to, &append)?;
                self.acknowledged(&mut state, &append);
            }
            ClusterStep::DelayAppend { leader } => {
                state.late_appends += 1;
                state.delayed_append = Some(before.append_of(leader));
            }
            ClusterStep::ArriveAppend { to, acknowledged } => {
                let append = state.delayed_append.take()?;
                state.append(to, &append)?;
                if acknowledged {
                    self.acknowledged(&mut state, &append);
                }
            }
            ClusterStep::Heartbeat { leader, to } => {
                let mut heartbeat = before.append_of(leader);
                heartbeat.log.clear();
                state.append(to, &heartbeat)?;
                self.acknowledged(&mut state, &heartbeat);
            }
            ClusterStep::DelayAnswer { leader, to } => {
                let append = before.append_of(leader);
                state.append(to, &append)?;
                state.late_answers += 1;
                state.delayed_answer = Some(append);
            }
            ClusterStep::ArriveAnswer => {
                let append = state.delayed_answer.take()?;
                self.acknowledged(&mut state, &append);
            }
            ClusterStep::Elect { node, voter } => {
                state.elections += 1;
                state.vote(node, voter);
                state.nodes[node].leading = Some(state.tick);
            }
            ClusterStep::DelayVote { node, voter } => {
                state.late_votes += 1;
                let vote = state.vote(node, voter);
                // If the rule `VoteLimit` is in force, a vote must arrive within one tick, so a
                // delayed vote is lost.
                state.delayed_vote = (!self.has(SafetyRule::VoteLimit)).then_some(vote);
            }
            ClusterStep::ArriveVote => {
                let vote = state.delayed_vote.take()?;
                let node = &mut state.nodes[place(vote)];
                if node.vote != vote {
                    return None;
                }
                node.leading = Some(state.tick);
            }
            ClusterStep::RollBack { node, entries } => state.roll_back(node, entries),
        }
        Some(state)
    }

    fn format_step(&self, before: &ClusterState, action: ClusterStep) -> Option<String> {
        let after = self.next_state(before, action.clone())?;
        story::step(before, &after, &action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("P1", |_, state: &ClusterState| {
            !state.broken
        })]
    }
}

/// The node id for an index. Node ids count from 1.
fn number(node: usize) -> u64 {
    u64::try_from(node).unwrap() + 1
}

fn place(leadership: Leadership) -> usize {
    usize::try_from(leadership.node).unwrap() - 1
}
