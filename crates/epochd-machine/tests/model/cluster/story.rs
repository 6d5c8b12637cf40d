//! This file describes the steps of the cluster model in words.

use super::{ClusterState, ClusterStep, number};
use crate::machine::{TICK, notation};

/// Describes a step. `None` if the states do not fit the action.
pub(super) fn step(
    before: &ClusterState,
    after: &ClusterState,
    action: &ClusterStep,
) -> Option<String> {
    let answers = answers(before, after);
    Some(match *action {
        ClusterStep::Tick => TICK.to_owned(),
        ClusterStep::Propose { leader } => {
            let leader = number(leader);
            let wall_ms = after.acquires.last()?.wall_ms;
            format!("Node {leader} proposes an acquire, in a batch with `wall_ms` {wall_ms}.")
        }
        ClusterStep::Append { leader, to } => {
            let leader = number(leader);
            let to = number(to);
            format!("Node {to} acknowledges the log of node {leader}{answers}.")
        }
        ClusterStep::DelayAppend { leader } => {
            format!("Node {} sends its log, which is delayed.", number(leader))
        }
        ClusterStep::ArriveAppend { to, acknowledged } => {
            let to = number(to);
            let leader = before.delayed_append.as_ref()?.leadership.node;
            let acknowledges = if acknowledged {
                "acknowledges"
            } else {
                "stores"
            };
            format!("Node {to} {acknowledges} the log that node {leader} sent{answers}.")
        }
        ClusterStep::Heartbeat { leader, to } => {
            let leader = number(leader);
            let to = number(to);
            format!("Node {to} acknowledges a heartbeat of node {leader}.")
        }
        ClusterStep::DelayAnswer { leader, to } => {
            let leader = number(leader);
            let to = number(to);
            format!("Node {to} stores the log of node {leader}; the answer is delayed.")
        }
        ClusterStep::ArriveAnswer => {
            let leader = before.delayed_answer.as_ref()?.leadership.node;
            format!("The answer reaches node {leader}{answers}.")
        }
        ClusterStep::Elect { node, voter } => {
            let node = number(node);
            let voter = number(voter);
            format!("Node {voter} votes for node {node}, which leads from now on.")
        }
        ClusterStep::DelayVote { node, voter } => {
            let node = number(node);
            let voter = number(voter);
            format!("Node {voter} votes for node {node}; the answer is delayed.")
        }
        ClusterStep::ArriveVote => {
            let vote = before.delayed_vote?;
            format!(
                "The vote reaches node {}, which leads from now on.",
                vote.node
            )
        }
        ClusterStep::RollBack { node, entries } => {
            let node = number(node);
            format!(
                "The disk of node {node} is rolled back to a log of {entries} entries, and a new \
                     process starts."
            )
        }
    })
}

/// The epochs that callers receive in a step.
fn answers(before: &ClusterState, after: &ClusterState) -> String {
    let pairs = before.acquires.iter().zip(&after.acquires);
    let given = pairs.filter(|(before, after)| before.given != after.given);
    let given: Vec<_> = given.map(|(_, one)| notation(one.epoch)).collect();
    if given.is_empty() {
        String::new()
    } else {
        format!(", which gives out epoch {}", given.join(" and epoch "))
    }
}
