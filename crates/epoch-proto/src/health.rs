//! Whether a cluster is healthy, and what to do if it is not.
//!
//! This is the only place that judges health. It reads nothing but one node's status, so the node's
//! page, its metrics and `epochctl status` agree, and a status from an older node can be judged
//! too.

mod clocks;
mod expiry;
mod finding;
mod keys;
mod nodes;
mod pace;
mod records;
mod space;
#[cfg(test)]
mod tests;
mod tolerance;

pub use self::clocks::{CLOCKS_APART_MS_MAX, ClockSummary};
pub use self::expiry::is_due_for_renewal;
use self::finding::finding;
pub use self::nodes::{VoterCount, state};
pub use self::pace::{FLUSH_HANGS_MS, FLUSH_MS_MAX, ROUND_TRIP_MS_MAX, pace};
pub use self::tolerance::describe_tolerance;
use crate::v1::{Finding, Health, StatusResponse};

/// The verdict if there is no finding.
pub const HEALTHY: &str = "healthy";
/// This is the verdict if an acquire through the node succeeds, but an operator needs to act. It
/// also covers two cases in which acquires may fail: the leader has just lost its majority, or
/// writes have to wait for a very slow disk. In those cases, the summary says so.
pub const DEGRADED: &str = "degraded";
/// The verdict if an acquire through the node fails.
pub const UNAVAILABLE: &str = "unavailable";

/// Judges a node's status. Findings that stop grants come first.
#[must_use]
pub fn assess(status: &StatusResponse) -> Health {
    // Check the clock separately, because nodes of the first release do not report their readiness.
    let is_poisoned = status.clock.as_ref().is_some_and(|clock| clock.poisoned);
    let grants = status.leader.is_some() && nodes::takes_acquires(status) && !is_poisoned;
    let grants = grants && pace::outage(status).is_none();
    let mut findings = Vec::new();
    if !grants {
        findings.push(outage(status));
    }
    findings.extend(rollback(status));
    findings.extend(nodes::findings(status));
    findings.extend(tolerance::findings(status).filter(|_| grants));
    findings.extend(pace::findings(status));
    findings.extend(space::findings(status));
    findings.extend(clocks::findings(status));
    findings.extend(keys::findings(status));
    findings.extend(expiry::findings(status));
    findings.extend(records::findings(status));
    findings.extend(tasks_near_limit(status));
    findings.extend(
        status
            .nodes
            .iter()
            .flat_map(|node| node.history_findings.clone()),
    );
    let voters @ VoterCount { reachable, all } = VoterCount::of(status);
    let (verdict, summary) = match status.leader.filter(|_| grants) {
        // This leader reaches no majority: either its pings are late, or it is about to step down.
        Some(leader) if leader == status.node && !voters.is_majority() => (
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

fn tasks_near_limit(status: &StatusResponse) -> Option<Finding> {
    let percent = status.tasks_percent.filter(|percent| *percent >= 90)?;
    Some(finding(
        "tasks_near_limit",
        format!(
            "retried tasks take {percent} % of their limit; at the limit the oldest are forgotten \
             early, and their lower attempts are no longer refused"
        ),
        "find out why so many jobs are retried, or lower `--task-retention` on every node",
    ))
}
