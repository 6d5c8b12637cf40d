//! Detects followers that are behind and make no progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use epoch_core::NodeId;

use super::Consensus;
use crate::clock;
use crate::metrics::Metrics;

/// A follower that is behind and accepts nothing for this long is reported as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A follower's matched index, and since when it has been behind at that index.
type Lag = (Option<u64>, Duration);

impl Consensus {
    /// Reports stalled followers in the log, the metrics and ping answers. Never returns.
    pub(crate) async fn watch_followers(&self, metrics: &Metrics) {
        let (node, mut lags) = (self.identity.me, BTreeMap::new());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let stalled = self.stalled(&mut lags);
            metrics.followers_stalled.set(stalled.len() as f64);
            let known = self.liveness.set_stalled(stalled.clone());
            for follower in stalled.difference(&known) {
                tracing::warn!(
                    node,
                    follower,
                    why = self.liveness.send_error(*follower),
                    "a follower is behind and has made no progress for {STALLED_AFTER:?}"
                );
            }
            for follower in known.difference(&stalled) {
                tracing::info!(node, follower, "a follower is no longer stalled");
            }
        }
    }

    fn stalled(&self, lags: &mut BTreeMap<NodeId, Lag>) -> BTreeSet<NodeId> {
        let now = clock::boot();
        let Some(progress) = self.progress() else {
            lags.clear();
            return BTreeSet::new();
        };
        let followers = self.other_members();
        lags.retain(|follower, _| followers.contains_key(follower));
        let stalled = followers.into_keys().filter(|follower| {
            let matched = progress.matched.get(follower).copied();
            let (last_matched, since) = lags.entry(*follower).or_insert((matched, now));
            if *last_matched != matched || matched >= Some(progress.last) {
                (*last_matched, *since) = (matched, now);
            }
            let advanced = self
                .liveness
                .last_progress_of(*follower)
                .unwrap_or_default();
            now.saturating_sub(advanced.max(*since)) >= STALLED_AFTER
        });
        stalled.collect()
    }
}
