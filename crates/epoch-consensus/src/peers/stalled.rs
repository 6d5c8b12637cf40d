//! Detects followers that are behind or out of reach, and make no progress.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;

use crate::Consensus;
use crate::clock;
use crate::timing::{STALLED_AFTER, UPKEEP_INTERVAL};

/// A follower's matched index, and since when it has been behind or out of reach at that index.
type Lag = (Option<u64>, Duration);

impl Consensus {
    /// Reports stalled followers in the log and in ping answers. Never returns.
    pub(crate) async fn watch_followers(&self) {
        let (node, mut lags) = (self.identity.me, BTreeMap::new());
        loop {
            clock::next_tick(UPKEEP_INTERVAL).await;
            let stalled = self.stalled(&mut lags);
            let known = std::mem::replace(&mut self.peers.reports.lock().stalled, stalled.clone());
            for follower in stalled.iter().filter(|it| !known.contains(it)) {
                tracing::warn!(
                    node,
                    follower,
                    why = self.peers.progress.error(*follower),
                    "a follower is behind or out of reach, and has made no progress for {STALLED_AFTER:?}"
                );
            }
            for follower in known.iter().filter(|it| !stalled.contains(it)) {
                tracing::info!(node, follower, "a follower is no longer stalled");
            }
        }
    }

    fn stalled(&self, lags: &mut BTreeMap<NodeId, Lag>) -> Vec<NodeId> {
        let now = clock::boot();
        // A former leader's progress stays as it was, if its disk hangs.
        let leads = self.leading().is_some_and(|it| self.may_lead(it));
        let Some(progress) = self.progress().filter(|_| leads) else {
            lags.clear();
            return Vec::new();
        };
        let followers = self.other_members();
        lags.retain(|follower, _| followers.contains_key(follower));
        let stalled = followers.into_keys().filter(|follower| {
            let matched = progress.matched.get(follower).copied();
            let (last_matched, since) = lags.entry(*follower).or_insert((matched, now));
            // The other followers must learn of one that is gone, also while nothing is written.
            let keeps_up = matched >= Some(progress.last) && self.is_reachable(*follower);
            if *last_matched != matched || keeps_up {
                (*last_matched, *since) = (matched, now);
            }
            let advanced = self.peers.progress.last(*follower).unwrap_or_default();
            now.saturating_sub(advanced.max(*since)) >= STALLED_AFTER
        });
        stalled.collect()
    }
}
