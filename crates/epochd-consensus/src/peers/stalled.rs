//! Detects *stalled* followers: those that are behind or unreachable, and make no progress.
//!
//! The cluster keeps serving with such a follower, but tolerates one failure fewer. Only the leader
//! sees replication, so it reports them to the other nodes in its pings. A follower that receives a
//! snapshot makes progress, although its matched index does not move.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;

use crate::timing::{STALLED_AFTER, UPKEEP_INTERVAL};
use crate::{Consensus, clock};

struct Lag {
    /// The follower's matched index.
    matched: Option<u64>,
    /// Since when the follower has been behind or unreachable at that index.
    since: Duration,
}

impl Consensus {
    /// Reports stalled followers in the log and in ping answers. Never returns.
    pub(crate) async fn watch_followers(&self) {
        let node = self.identity.me;
        let mut lags = BTreeMap::new();
        loop {
            clock::next_tick(UPKEEP_INTERVAL).await;
            let stalled = self.stalled(&mut lags);
            let known = std::mem::replace(&mut self.peers.reports.lock().stalled, stalled.clone());
            for follower in stalled.iter().filter(|follower| !known.contains(follower)) {
                tracing::warn!(
                    node,
                    follower,
                    why = self.peers.progress.error(*follower),
                    "a follower is behind or out of reach, and has made no progress for {STALLED_AFTER:?}"
                );
            }
            for follower in known.iter().filter(|follower| !stalled.contains(follower)) {
                tracing::info!(node, follower, "a follower is no longer stalled");
            }
        }
    }

    fn stalled(&self, lags: &mut BTreeMap<NodeId, Lag>) -> Vec<NodeId> {
        let now = clock::boot();
        // If a former leader's disk hangs, openraft's metrics still show its old progress.
        let leads = self.leading().is_some_and(|own| self.may_lead(own));
        let Some(progress) = self.progress().filter(|_| leads) else {
            lags.clear();
            return Vec::new();
        };
        let followers = self.other_members();
        lags.retain(|follower, _| followers.contains_key(follower));
        let mut stalled = Vec::new();
        for follower in followers.into_keys() {
            let matched = progress.matched.get(&follower).copied();
            let lag = lags.entry(follower).or_insert(Lag {
                matched,
                since: now,
            });
            // An unreachable follower must be reported even while nothing is written.
            let keeps_up = matched >= Some(progress.last) && self.is_reachable(follower);
            if lag.matched != matched || keeps_up {
                lag.matched = matched;
                lag.since = now;
            }
            let advanced = self.peers.progress.last(follower).unwrap_or_default();
            if now.saturating_sub(advanced.max(lag.since)) >= STALLED_AFTER {
                stalled.push(follower);
            }
        }
        stalled
    }
}
