//! Decides whether a quorum can rely on a voter. The tolerated failures, `ok-to-stop` and changes of
//! the members all ask here.
//!
//! Invariant: a voter that is not usable has a finding.

use std::collections::BTreeSet;

use super::clocks::CLOCKS_APART_MS_MAX;
use super::nodes::voters;
use super::pace::{ROUND_TRIP_MS_MAX, pace};
use crate::rough_size;
use crate::v1::{Node, StatusResponse};

/// Nobody can tell yet whether a flush that has run this long will end. A cluster whose flushes all
/// take 1.2 s is supported, and must be able to restart its nodes.
const FLUSH_MAY_HANG_MS: u64 = 2_000;

/// Returns why a quorum cannot rely on `node`, or `None` if it can.
pub(super) fn flaw(status: &StatusResponse, node: &Node) -> Option<String> {
    let id = node.id;
    match node.state.as_str() {
        "up" if node.flush_us >= Some(FLUSH_MAY_HANG_MS * 1_000) => Some(format!(
            "the disk of node {id} is slow or hangs: a flush takes {}",
            pace(node.flush_us)
        )),
        // Such a node stores entries, but its vote in an election arrives too late.
        "up" if node.round_trip_us > Some(ROUND_TRIP_MS_MAX * 1_000) => {
            Some(format!("the link to node {id} is too slow"))
        }
        "up" => hidden_flaw(status, node),
        "unheard" => Some(format!("node {id} does not answer")),
        state => Some(format!("node {id} is {state}")),
    }
}

/// The voters that a quorum can rely on.
pub(super) fn usable(status: &StatusResponse) -> impl Iterator<Item = &Node> {
    voters(status).filter(move |node| flaw(status, node).is_none())
}

/// Returns why a quorum cannot rely on `node` even while it stores every entry.
fn hidden_flaw(status: &StatusResponse, node: &Node) -> Option<String> {
    let id = node.id;
    // A node on a full disk goes on in the part of its log that is already allocated, and then exits.
    // Half of the wanted room is the least that is sure to hold its next snapshot.
    let mut disks = node.disks.iter().filter(|space| space.disk == "data");
    if let Some(space) = disks.find(|space| space.free_bytes < space.wanted_bytes / 2) {
        return Some(format!(
            "the disk of node {id} is too full: it has {} free, and needs {}",
            rough_size(space.free_bytes),
            rough_size(space.wanted_bytes / 2)
        ));
    }
    // A quorum that needs such a node has no majority of agreeing clocks.
    let clock = status.clock.as_ref()?;
    let is_off = match clock.standing.as_str() {
        "off" => id == status.node,
        "agrees" => {
            let ahead_ms = clock.peers_ahead_ms.get(&id);
            ahead_ms.is_some_and(|ms| ms.unsigned_abs() > CLOCKS_APART_MS_MAX)
        }
        _ => false,
    };
    is_off.then(|| format!("the clock of node {id} is off"))
}

/// Checks that a change of the voters to `next` does not make the quorum depend on a full disk or a
/// wrong clock. The caller must also check that a majority of `next` stores a new entry.
///
/// If the quorum depends on such a voter already, the change is allowed: it may be the repair.
///
/// # Errors
/// Returns the reason why the voters must stay.
pub fn may_change_voters(status: &StatusResponse, next: &BTreeSet<u64>) -> Result<(), String> {
    let is_running = |node: &&Node| !matches!(node.state.as_str(), "unheard" | "lost" | "stalled");
    let staying = status.nodes.iter().filter(|node| next.contains(&node.id));
    let running: Vec<_> = staying.filter(is_running).collect();
    let flaws = running.iter().filter_map(|node| hidden_flaw(status, node));
    let flaws: Vec<_> = flaws.collect();
    let has_majority = usable(status).count() * 2 > voters(status).count();
    let keeps_majority = (running.len() - flaws.len()) * 2 > next.len();
    match flaws.is_empty() || keeps_majority || !has_majority {
        true => Ok(()),
        false => Err(format!(
            "no majority of the new voters could be relied on: {}",
            flaws.join(", and ")
        )),
    }
}
