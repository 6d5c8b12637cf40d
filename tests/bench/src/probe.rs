//! Measures when a cluster is able to grant, while nodes fail or start.
//!
//! The probe starts acquires at a fixed pace, as many independent callers would. A few clients in a
//! loop would all be stuck in a call to the failed node, and would measure their own time-out.

use std::time::Duration;

use anyhow::{Context as _, Result};
use epochctl_drill::launcher::wait;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior};

use crate::scopes;
use crate::system::cluster::Cluster;
use crate::system::{RetryingClient as _, SessionOf, System};

/// The time between two acquires, and so the probe's resolution.
const PACE: Duration = Duration::from_millis(10);

/// Starts an acquire every [`PACE`]. Dropping the probe abandons the calls in flight.
pub(crate) struct Probe<S: System> {
    client: S::Client,
    session: SessionOf<S>,
    pace: Interval,
    /// The calls in flight. Each returns the time when it began and the time when it was granted.
    calls: JoinSet<Result<[Duration; 2]>>,
    /// When each grant arrived, by [`epoch_os::clock::boot`].
    grants: Vec<Duration>,
}

impl<S: System> Probe<S> {
    pub(crate) fn new(cluster: &Cluster<S>, session: SessionOf<S>) -> Result<Self> {
        let mut pace = tokio::time::interval(PACE);
        pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
        Ok(Self {
            client: cluster.retrying_client()?,
            session,
            pace,
            calls: JoinSet::new(),
            grants: Vec::new(),
        })
    }

    /// Probes until a call that began at `from` or later is granted. Returns the time of that grant.
    pub(crate) async fn until_granted(&mut self, from: Duration) -> Result<Duration> {
        let granted = async {
            loop {
                tokio::select! {
                    _ = self.pace.tick() => self.call(),
                    Some(ended) = self.calls.join_next() => {
                        let [began, granted] = ended?.context("a call failed")?;
                        self.grants.push(granted);
                        if began >= from {
                            return Ok(granted);
                        }
                    }
                }
            }
        };
        wait::bounded("the cluster grants", granted).await?
    }

    fn call(&mut self) {
        let client = self.client.clone();
        let session = self.session.clone();
        self.calls.spawn(async move {
            let began = epoch_os::clock::boot();
            client.acquire(&session, scopes::fresh()).await?;
            Ok([began, epoch_os::clock::boot()])
        });
    }

    /// Returns the longest gap without a grant, in the period between `from` and the last grant.
    pub(crate) fn longest_gap(self, from: Duration) -> Duration {
        longest_gap(self.grants, from)
    }
}

fn longest_gap(mut times: Vec<Duration>, from: Duration) -> Duration {
    times.retain(|time| *time > from);
    times.push(from);
    times.sort_unstable();
    let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_that_was_in_flight_at_the_fault_does_not_hide_the_gap() {
        let gap_ms = |times: &[u64]| {
            let times = times.iter().copied().map(Duration::from_millis).collect();
            longest_gap(times, Duration::from_millis(5_000)).as_millis()
        };
        assert_eq!(gap_ms(&[10, 4_990, 5_700, 5_710]), 700);
        assert_eq!(gap_ms(&[10, 5_001, 5_710, 5_700]), 699);
    }
}
