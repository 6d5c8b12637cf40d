//! The state of the clocks in words, and findings about them.

use epoch_core::{MAX_FUTURE_MS_DEFAULT, MAX_FUTURE_S_MAX};

use super::finding::finding;
use super::nodes::{VoterCount, takes_acquires};
use crate::duration;
use crate::v1::{Clock, Finding, StatusResponse};

/// Clocks agree while they are at most this far apart.
pub const CLOCKS_APART_MS_MAX: u64 = 500;

const SET_CLOCKS: &str = "set the clocks right with NTP";

/// The responding node's clock, in words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClockSummary {
    /// How the node's clock compares with the other voters' clocks.
    pub agreement: String,
    /// Whether the clock guard is active, and if not, why.
    pub guard: String,
}

impl ClockSummary {
    /// Summarises the status's clock. `None` if the status has no clock.
    #[must_use]
    pub fn of(status: &StatusResponse) -> Option<Self> {
        let clock = status.clock.as_ref()?;
        let voters = VoterCount::of(status);
        let agreement = match clock.standing.as_str() {
            "agrees" => "agrees with a majority of voters",
            "off" => "off from a majority of voters",
            _ if voters.is_majority() => "no majority of voters agrees",
            _ => &format!(
                "cannot be compared: only {} of {} voters reachable",
                voters.reachable, voters.all
            ),
        };
        let guard = match clock.ahead_ms {
            _ if clock.guards => "active",
            1.. => &format!("inactive: {}", time_ahead(clock)),
            0 if voters.is_majority() => "inactive until the clocks agree",
            0 => "inactive until a majority is reachable",
        };
        Some(Self {
            agreement: agreement.to_owned(),
            guard: guard.to_owned(),
        })
    }
}

fn time_ahead(clock: &Clock) -> String {
    let ahead = duration::rough(clock.ahead_ms / 1_000);
    format!("the cluster's time is {ahead} ahead of real time")
}

/// Returns whether the clocks disagree. Returns false if no majority is reachable, because the
/// clocks cannot be compared then.
pub(super) fn disagree(status: &StatusResponse, clock: &Clock) -> bool {
    clock.standing == "disagrees" && VoterCount::of(status).is_majority()
}

/// If the state of the clocks keeps the cluster from issuing grants, this returns the explanation.
pub(super) fn outage(status: &StatusResponse) -> Option<Finding> {
    let clock = status.clock.as_ref()?;
    if clock.poisoned {
        return Some(finding(
            "time_poisoned",
            time_ahead(clock),
            "wait, or allow grants with the root key: `epochctl statement make clock --help`",
        ));
    }
    // A node that has not had a leader yet may not have compared its clock with any other.
    (status.leader.is_some() && disagree(status, clock) && !clock.knows_time).then(|| {
        let problem = "no majority of the clocks agrees, so the time is unknown";
        finding("time_unknown", problem, SET_CLOCKS)
    })
}

/// The findings about clocks that do not stop grants.
pub(super) fn findings(status: &StatusResponse) -> Vec<Finding> {
    let Some(clock) = &status.clock else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    let off = |node: u64, by: &str| {
        let problem = format!("the clock of node {node} is {by}");
        finding("clock_off", problem, "set it right with NTP")
    };
    match clock.standing.as_str() {
        "off" => findings.push(off(status.node, "off, so that node cannot lead")),
        "agrees" => {
            let peers = clock.peers_ahead_ms.iter();
            let apart = peers.filter(|(_, ms)| ms.unsigned_abs() > CLOCKS_APART_MS_MAX);
            findings.extend(apart.map(|(node, ms)| {
                let side = if *ms > 0 { "ahead" } else { "behind" };
                off(*node, &format!("{} ms {side}", ms.unsigned_abs()))
            }));
        }
        _ if disagree(status, clock) && (clock.knows_time || takes_acquires(status)) => findings
            .push(finding(
                "clocks_disagree",
                "no majority of the clocks agrees, so the clock guard is inactive",
                SET_CLOCKS,
            )),
        _ => {}
    }
    if clock.ahead_ms > 0 && !clock.poisoned {
        let action = while_ahead(clock.ahead_ms);
        findings.push(finding("time_ahead", time_ahead(clock), action));
    }
    findings
}

/// What to do while the cluster grants although its time is ahead. The status does not know which
/// statements the guards have, so the advice depends only on the distance.
fn while_ahead(ahead_ms: u64) -> &'static str {
    if ahead_ms > MAX_FUTURE_S_MAX * 1_000 {
        "guards refuse every new epoch, and no statement reaches that far: restore a backup from \
         before the clocks were wrong"
    } else if ahead_ms > MAX_FUTURE_MS_DEFAULT {
        "guards refuse the new epochs unless they have a statement: `epochctl statement make \
         max-future --help`. Keep that and the clock statement valid, and roll back no disk, until \
         real time has caught up"
    } else {
        "do not roll back any disk until real time has caught up"
    }
}
