//! Computes how many more voters may fail before grants stop. A grant needs a majority to store it,
//! and a node to sign it.
//!
//! Invariant: a cluster that tolerates no failure is healthy only if it has a single node. A voter
//! that does not count toward the tolerance has a finding of its own, and this file has the
//! findings for the other causes.

use super::clocks;
use super::finding::finding;
use super::nodes::voters;
use super::usable::usable;
use crate::v1::{Finding, Health, Node, StatusResponse};

/// Returns how many more voters may stop, no matter which ones, before the cluster stops issuing
/// grants. The cluster must currently be able to issue grants.
pub(super) fn failures(status: &StatusResponse) -> u32 {
    // If the clocks disagree, the leader may be the last node that knows the time.
    let clock = status.clock.as_ref();
    if clock.is_some_and(|clock| clocks::disagree(status, clock)) {
        return 0;
    }
    let majority = voters(status).count() / 2 + 1;
    let working = linked(usable(status).collect());
    let spare_voters = working.len().saturating_sub(majority);
    let spare_signers = working
        .into_iter()
        .filter(has_usable_key)
        .count()
        .saturating_sub(1);
    u32::try_from(spare_voters.min(spare_signers)).unwrap_or(u32::MAX)
}

/// Repeatedly removes the node with the most broken links, until all remaining nodes reach each
/// other.
pub(super) fn linked(mut nodes: Vec<&Node>) -> Vec<&Node> {
    loop {
        let broken_links = nodes.iter().map(|node| {
            let apart = nodes.iter().filter(|other| {
                node.cannot_reach.contains(&other.id) || other.cannot_reach.contains(&node.id)
            });
            (apart.count(), node.id)
        });
        let Some((1.., worst)) = broken_links.max() else {
            return nodes;
        };
        nodes.retain(|node| node.id != worst);
    }
}

pub(super) fn has_usable_key(node: &&Node) -> bool {
    // The cluster learns that a node has lost its key only after that node has stored a new key.
    let is_missing = node.key_missing || node.cannot_sign && node.keys_unwritable;
    !is_missing && !node.key_too_new()
}

/// Returns a finding that explains why the cluster would tolerate no failure even if all its
/// voters were up.
pub(super) fn findings(status: &StatusResponse) -> Option<Finding> {
    let signers: Vec<_> = voters(status).filter(has_usable_key).collect();
    match (voters(status).count(), signers.as_slice()) {
        (2, _) => Some(two_voters(status)),
        (3.., [signer]) => Some(finding(
            "one_signer",
            format!(
                "only node {} has a key that signs certificates yet",
                signer.id
            ),
            "keep it running until `epochctl key list` shows another key as signing, by default 10 \
             minutes after that key was added",
        )),
        _ => None,
    }
}

fn two_voters(status: &StatusResponse) -> Finding {
    let by_hand = match status.nodes.iter().find(|node| node.role == "learner") {
        Some(learner) => format!("promote {}", learner.id),
        None => "add --help".to_owned(),
    };
    finding(
        "two_voters",
        "the cluster has only two voters, and needs both",
        format!(
            "add a third: `epochctl cluster form --replace` with all three nodes, or \
             `epochctl member {by_hand}`"
        ),
    )
}

/// Describes in words how many node failures the cluster tolerates. Returns `None` if the cluster
/// is unavailable.
#[must_use]
pub fn describe_tolerance(health: &Health) -> Option<String> {
    let failures = match health.tolerated_failures? {
        _ if health.verdict == super::UNAVAILABLE => return None,
        0 => "no node failure".to_owned(),
        1 => "1 more node failure".to_owned(),
        count => format!("{count} more node failures"),
    };
    Some(format!("the cluster tolerates {failures}"))
}
