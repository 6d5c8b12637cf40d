//! The counts and times of a run.

use serde::Serialize;

use crate::observation::{Answer, Request};
use crate::recording::Recording;

/// What a recording measures. The JSON names are stable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Figures {
    /// The length of the run.
    pub duration_us: u64,
    /// All calls. The retries of one call do not count.
    pub calls: usize,
    /// Successful acquires.
    pub grants: usize,
    /// Calls that were refused, such as the acquire of a held scope or a late write.
    pub refusals: usize,
    /// Calls without an answer within their deadline.
    pub failed: usize,
    /// The longest time without a grant.
    pub longest_gap_us: u64,
    /// The time at which the longest period without a grant began.
    pub longest_gap_from_us: u64,
    /// The latency of the acquires that ended before the first fault.
    pub before: Latency,
    /// The latency of the acquires that overlap a fault.
    pub during: Latency,
    /// The latency of all other acquires.
    pub after: Latency,
}

/// How long acquires took, including their retries. Acquires that wait in a queue are left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Latency {
    /// The number of acquires. If it is 0, all the times are 0.
    pub acquires: usize,
    /// The median.
    pub p50_us: u64,
    /// The 99th percentile, by nearest rank.
    pub p99_us: u64,
    /// The longest latency.
    pub max_us: u64,
}

impl Latency {
    fn of(mut times: Vec<u64>) -> Self {
        times.sort_unstable();
        let percentile = |percent: usize| {
            let rank = (times.len() * percent).div_ceil(100).saturating_sub(1);
            times.get(rank).copied().unwrap_or(0)
        };
        Self {
            acquires: times.len(),
            p50_us: percentile(50),
            p99_us: percentile(99),
            max_us: percentile(100),
        }
    }
}

impl Figures {
    pub(crate) fn of(recording: &Recording) -> Self {
        let faults = recording.faults();
        let mut before = Vec::new();
        let mut during = Vec::new();
        let mut after = Vec::new();
        for (at_us, call) in recording.calls() {
            if matches!(call.request, Request::Acquire { waits: false, .. }) {
                let begun = faults.partition_point(|(from, _)| *from <= at_us);
                let phase = match faults[..begun].last() {
                    None => &mut before,
                    Some((_, until)) if call.sent_us <= *until => &mut during,
                    Some(_) => &mut after,
                };
                phase.push(at_us.saturating_sub(call.sent_us));
            }
        }
        let count = |is: fn(&Answer) -> bool| {
            recording
                .calls()
                .filter(|(_, call)| is(&call.answer))
                .count()
        };
        let longest = recording
            .gaps()
            .into_iter()
            .max_by_key(|(from, until)| until - from);
        let (from, until) = longest.unwrap_or_default();
        Self {
            duration_us: recording.end_us(),
            calls: count(|_| true),
            grants: recording.grants().count(),
            refusals: count(|answer| matches!(answer, Answer::Refused { .. })),
            failed: count(Answer::is_missing),
            longest_gap_us: until - from,
            longest_gap_from_us: from,
            before: Latency::of(before),
            during: Latency::of(during),
            after: Latency::of(after),
        }
    }
}
