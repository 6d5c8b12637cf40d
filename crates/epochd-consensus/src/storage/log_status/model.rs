//! This file model-checks the commit rule. In the model, a leader counts its own entries before it has
//! flushed them.
//!
//! Three nodes elect, append, flush, replicate and crash in every order. Each leader writes one
//! entry, and the first may write two. A message is handled at once or lost, and a follower flushes
//! before it answers. The property: what any node has applied is in the log of every later leader.

use stateright::{Checker as _, Model, Property};

use super::safe_commit;
use crate::types::{LeaderId, LogId};

const NODES: usize = 3;
/// The most terms in a run. The scenario in Figure 8 of the Raft paper needs four leaders.
const TERMS_MAX: u8 = 4;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Node {
    term: u8,
    leads: bool,
    /// The term of each entry.
    log: Vec<u8>,
    /// How many entries of `log` are on disk.
    flushed: usize,
    /// openraft's commit index, while this node leads.
    raft_committed: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Cluster {
    nodes: [Node; NODES],
    /// The longest log that a node has applied.
    shown: Vec<u8>,
    is_broken: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Elect {
        candidate: usize,
        voter: usize,
    },
    Write(usize),
    Flush(usize),
    /// The follower stores the first `entries` of the leader's log.
    Replicate {
        leader: usize,
        follower: usize,
        entries: usize,
    },
    Crash(usize),
}

/// Computes the commit index from what openraft has counted and what is on disk.
struct Rule(fn(Option<LogId>, Option<LogId>) -> Option<LogId>);

impl Node {
    fn log_id(&self, entries: usize) -> Option<LogId> {
        let term = self.log[..entries].last()?;
        Some(LogId::new(LeaderId::new((*term).into(), 1), entries as u64))
    }

    fn last(&self) -> Option<LogId> {
        self.log_id(self.log.len())
    }

    /// Adopts a new term. Storing its vote waits for all earlier writes, so the whole log is
    /// flushed.
    fn adopt(&mut self, term: u8) {
        self.term = term;
        self.leads = false;
        self.raft_committed = 0;
        self.flushed = self.log.len();
    }
}

impl Cluster {
    fn elect(&mut self, candidate: usize, voter: usize) -> Option<()> {
        let term = self.nodes.iter().map(|node| node.term).max()? + 1;
        if term > TERMS_MAX || self.nodes[voter].last() > self.nodes[candidate].last() {
            return None;
        }
        self.nodes[voter].adopt(term);
        let leader = &mut self.nodes[candidate];
        leader.adopt(term);
        self.is_broken |= !leader.log.starts_with(&self.shown);
        leader.leads = true;
        leader.log.push(term);
        Some(())
    }

    fn replicate(&mut self, leader: usize, follower: usize, entries: usize) -> Option<()> {
        let term = self.nodes[leader].term;
        let sent = self.nodes[leader].log.clone();
        let sent = &sent[..entries];
        let follower = &mut self.nodes[follower];
        if follower.term > term {
            return None;
        }
        if !follower.log.starts_with(sent) {
            follower.log = sent.to_vec();
        }
        follower.adopt(term);
        // The leader counts its own copy at once, and commits only entries of its own term.
        if sent.last() == Some(&term) {
            self.nodes[leader].raft_committed = self.nodes[leader].raft_committed.max(entries);
        }
        Some(())
    }

    /// Applies each leader's log up to its commit index, as that leader or a follower may do at
    /// once.
    fn apply_committed(&mut self, rule: &Rule) {
        for node in self.nodes.iter().filter(|node| node.leads) {
            let committed = rule.0(node.log_id(node.raft_committed), node.log_id(node.flushed));
            let entries = committed.map_or(0, |log_id| usize::try_from(log_id.index).unwrap());
            let shown = &self.shown;
            let applied = &node.log[..entries];
            self.is_broken |= !shown.starts_with(applied) && !applied.starts_with(shown);
            if applied.len() > shown.len() {
                self.shown = applied.to_vec();
            }
        }
    }
}

impl Model for Rule {
    type State = Cluster;
    type Action = Step;

    fn init_states(&self) -> Vec<Cluster> {
        // All nodes are alike, so the first election is fixed.
        let mut cluster = Cluster::default();
        cluster.elect(0, 1);
        vec![cluster]
    }

    fn actions(&self, cluster: &Cluster, steps: &mut Vec<Step>) {
        for (one, node) in cluster.nodes.iter().enumerate() {
            for other in (0..NODES).filter(|other| *other != one) {
                steps.push(Step::Elect {
                    candidate: one,
                    voter: other,
                });
                let lengths = (1..=node.log.len()).filter(|_| node.leads);
                steps.extend(lengths.map(|entries| Step::Replicate {
                    leader: one,
                    follower: other,
                    entries,
                }));
            }
            if node.leads {
                steps.extend([Step::Flush(one), Step::Crash(one)]);
                steps.extend((node.term == 1 && node.log == [1]).then_some(Step::Write(one)));
            }
        }
    }

    fn next_state(&self, before: &Cluster, step: Step) -> Option<Cluster> {
        let mut cluster = before.clone();
        match step {
            Step::Elect { candidate, voter } => cluster.elect(candidate, voter)?,
            Step::Write(leader) => cluster.nodes[leader].log.push(1),
            Step::Flush(leader) => {
                let node = &mut cluster.nodes[leader];
                node.flushed = node.log.len().min(node.flushed + 1);
            }
            Step::Replicate {
                leader,
                follower,
                entries,
            } => {
                cluster.replicate(leader, follower, entries)?;
            }
            Step::Crash(leader) => {
                let node = &mut cluster.nodes[leader];
                node.log.truncate(node.flushed);
                node.adopt(node.term);
            }
        }
        cluster.apply_committed(self);
        Some(cluster)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(PROMISE, |_, cluster: &Cluster| {
            !cluster.is_broken
        })]
    }
}

const PROMISE: &str = "nothing that was shown is lost";

/// Returns the number of leaders on the shortest path to a violation.
fn leaders_until_broken(rule: Rule) -> Option<usize> {
    let checked = rule.checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    let steps = checked.discovery(PROMISE)?.into_actions();
    let elections = steps
        .iter()
        .filter(|step| matches!(step, Step::Elect { .. }));
    Some(1 + elections.count())
}

#[test]
fn nothing_that_a_node_has_shown_is_lost_in_any_order_of_flushes_and_crashes() {
    assert_eq!(leaders_until_broken(Rule(safe_commit)), None);
}

#[test]
fn it_is_lost_if_an_earlier_leaders_entry_counts_or_the_flush_does_not() {
    assert_eq!(leaders_until_broken(Rule(Option::min)), Some(4));
    assert_eq!(
        leaders_until_broken(Rule(|raft_committed, _| raft_committed)),
        Some(2)
    );
}
