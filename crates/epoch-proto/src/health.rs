//! Whether a cluster is healthy, and what to do if it is not.
//!
//! This is the only place that judges health. It reads nothing but one node's status, so the node's
//! page, its metrics and `epochctl status` agree.

mod backups;
mod clocks;
mod expiry;
mod finding;
mod keys;
mod nodes;
mod pace;
mod records;
mod space;
mod stopping;
mod tasks;
#[cfg(test)]
mod tests;
mod tolerance;
mod usable;

pub use self::clocks::{CLOCKS_APART_MS_MAX, ClockSummary};
pub use self::expiry::is_due_for_renewal;
use self::finding::finding;
pub use self::nodes::VoterCount;
pub use self::pace::{FLUSH_HANGS_MS, FLUSH_MS_MAX, ROUND_TRIP_MS_MAX, pace};
pub use self::stopping::may_stop;
pub use self::tolerance::describe_tolerance;
pub use self::usable::may_change_voters;
use crate::v1::{Finding, Health, StatusResponse};

/// The verdict if there is no finding.
pub const HEALTHY: &str = "healthy";
/// This is the verdict if an acquire through the node succeeds, but an operator needs to act. It
/// also covers two cases in which acquires may fail: the leader or a majority has just gone silent, or
/// writes have to wait for a very slow disk. In those cases, the summary says so.
pub const DEGRADED: &str = "degraded";
/// The verdict if an acquire through the node fails.
pub const UNAVAILABLE: &str = "unavailable";

/// Why an empty node that has a ticket is not ready. `epochctl status` recognises this text, also
/// from nodes of the last release, so it must not change.
pub const AWAITS_ENROLMENT: &str = "this node is empty, and waits for `epochctl cluster form`";
/// Why a voter is not ready if it cannot sign certificates, and only one other voter can. Acquires
/// through it succeed. `epochctl cluster form` recognises this text, and does not wait for the key.
pub const AWAITS_SIGNING_KEY: &str = "this node has no key that signs certificates yet, and only \
    one voter has: stop no other node. `epochctl key list` shows when this node's key signs";

/// Judges a node's status. Findings that stop grants come first.
#[must_use]
pub fn assess(status: &StatusResponse) -> Health {
    let grants = grants(status);
    let mut findings = Vec::new();
    if !grants {
        findings.push(outage(status));
    }
    findings.extend(rollback(status));
    findings.extend(nodes::findings(status));
    findings.extend(tolerance::findings(status).filter(|_| grants));
    findings.extend(pace::findings(status));
    findings.extend(space::findings(status));
    findings.extend(backups::findings(status));
    findings.extend(clocks::findings(status));
    findings.extend(keys::findings(status));
    findings.extend(expiry::findings(status));
    findings.extend(records::findings(status));
    findings.extend(tasks::findings(status));
    findings.extend(
        status
            .nodes
            .iter()
            .flat_map(|node| node.history_findings.clone()),
    );
    let voters @ VoterCount { reachable, all } = VoterCount::of(status);
    let (verdict, summary) = match status.leader.filter(|_| grants) {
        // Either the leader's answers are late, or this node is about to give it up.
        Some(leader) if nodes::is_unheard(status, leader) => (
            DEGRADED,
            format!("grants may fail: the last known leader, node {leader}, does not answer"),
        ),
        // Either the pings are late, or the leader is about to step down.
        Some(leader) if !voters.is_majority() => (
            DEGRADED,
            format!(
                "node {leader} leads, but grants may fail: only {reachable} of {all} voters are reachable"
            ),
        ),
        Some(leader) => (
            match findings.is_empty() {
                true => HEALTHY,
                false => DEGRADED,
            },
            match pace::time_outs(status) {
                Some(why) => format!("node {leader} leads, but grants may time out: {why}"),
                None => format!(
                    "node {leader} leads and grants, with {reachable} of {all} voters reachable"
                ),
            },
        ),
        None => (
            UNAVAILABLE,
            format!("nothing is granted through node {}", status.node),
        ),
    };
    Health {
        verdict: verdict.to_owned(),
        summary,
        findings,
        tolerated_failures: Some(if grants {
            tolerance::failures(status)
        } else {
            0
        }),
    }
}

/// Whether an acquire through the responding node succeeds.
fn grants(status: &StatusResponse) -> bool {
    // Check the clock separately, because a node that forwards acquires reports only that cause.
    let is_poisoned = status.clock.as_ref().is_some_and(|clock| clock.poisoned);
    status.leader.is_some()
        && nodes::takes_acquires(status)
        && !is_poisoned
        && pace::outage(status).is_none()
}

/// Why nothing is granted.
fn outage(status: &StatusResponse) -> Finding {
    let known = nodes::outage(status).or_else(|| clocks::outage(status));
    let known = known.or_else(|| pace::outage(status));
    known.unwrap_or_else(|| {
        let why = status.not_ready.as_deref().unwrap_or("no leader is known");
        match status.leader {
            None => finding(
                "no_leader",
                why,
                "an election takes about a second: try again",
            ),
            Some(_) => finding(
                "not_ready",
                why,
                "ask another node; if this lasts, read this node's log",
            ),
        }
    })
}

fn rollback(status: &StatusResponse) -> Option<Finding> {
    let evidence = status.rollback.as_ref()?;
    Some(finding(
        "rolled_back",
        format!("the cluster's disks were rolled back: {evidence}"),
        "check recent sessions, records and permission changes, and find the cause",
    ))
}
