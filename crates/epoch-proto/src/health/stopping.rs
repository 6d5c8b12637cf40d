//! Decides whether one node may stop now. Every automated restart asks this first.
//!
//! Invariant: the answer is yes only if the status shows it. Anything unknown counts as no.

use super::nodes::{VoterCount, is_voter, voters};
use super::tolerance::{has_usable_key, linked};
use super::usable::{flaw, usable};
use super::{clocks, grants, outage};
use crate::v1::{Node, StatusResponse};

/// Checks that grants go on if `node` stops now. That needs a majority of usable voters that reach
/// each other without it, and one of them must sign certificates. A learner may stop, and so may a
/// node that the leader reports as down.
///
/// Prefer the leader's status. In a follower's status, a node that does not answer may only be cut
/// off from that follower, so it is judged like a running node.
///
/// # Errors
/// Returns the reason why the node must keep running.
pub fn may_stop(status: &StatusResponse, node: u64) -> Result<(), String> {
    if status.leader.is_none() {
        let problem = outage(status).problem;
        return Err(format!("node {} has no leader: {problem}", status.node));
    }
    let Some(stopping) = status.nodes.iter().find(|member| member.id == node) else {
        return Err(format!(
            "node {node} is no member (see `epochctl member list`)"
        ));
    };
    let is_current = status.leader == Some(status.node) && VoterCount::of(status).is_majority();
    if !is_voter(stopping) || is_current && matches!(stopping.state.as_str(), "unheard" | "lost") {
        return Ok(());
    }
    if !grants(status) {
        return Err(format!("nothing is granted: {}", outage(status).problem));
    }
    let clock = status.clock.as_ref();
    if clock.is_some_and(|clock| clocks::disagree(status, clock)) {
        return Err(format!(
            "no majority of the clocks agrees, so node {node} may be the last that knows the time"
        ));
    }
    let mut members = status.nodes.iter();
    if let Some(cut_off) = members.find(|member| member.cannot_connect.contains(&node)) {
        return Err(format!(
            "node {} can open no new connection to node {node}, and would not reach it again",
            cut_off.id
        ));
    }
    check_others(status, node)
}

/// Checks that the voters other than `node` can store and sign a grant.
fn check_others(status: &StatusResponse, node: u64) -> Result<(), String> {
    let all = voters(status).count();
    let others: Vec<_> = voters(status).filter(|other| other.id != node).collect();
    if others.len() * 2 <= all {
        return Err("a cluster with fewer than three voters needs all of them".to_owned());
    }
    let working = usable(status).filter(|other| other.id != node);
    let working = linked(working.collect());
    if working.len() * 2 <= all {
        let unfit = others.iter().filter(|other| !working.contains(other));
        let reasons: Vec<_> = unfit.map(|other| why_unfit(status, other)).collect();
        return Err(format!(
            "no majority would be left without node {node}: {}",
            reasons.join(", and ")
        ));
    }
    let signs = |other: &&Node| has_usable_key(other) && !other.cannot_sign;
    match working.iter().any(signs) {
        true => Ok(()),
        false => Err(format!(
            "no working voter other than node {node} has a key that signs certificates yet"
        )),
    }
}

fn why_unfit(status: &StatusResponse, node: &Node) -> String {
    let id = node.id;
    let apart = || format!("node {id} and another voter do not reach each other");
    flaw(status, node).unwrap_or_else(apart)
}
