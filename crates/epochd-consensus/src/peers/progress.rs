//! Records when each follower last accepted entries or a snapshot chunk, and the last error in sending
//! to it since then.
//!
//! openraft's matched index does not move during a snapshot transfer. Judged by that alone, a
//! follower that is catching up would look stalled, and its leader stuck.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::NodeId;
use parking_lot::Mutex;

use crate::clock;

#[derive(Debug, Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<BTreeMap<NodeId, FollowerProgress>>>);

#[derive(Debug, Default)]
struct FollowerProgress {
    /// When the follower last accepted entries or a snapshot chunk.
    at: Option<Duration>,
    /// The last send error since the follower last made progress.
    error: Option<String>,
}

impl Progress {
    fn with_follower<T>(
        &self,
        follower: NodeId,
        visit: impl FnOnce(&mut FollowerProgress) -> T,
    ) -> T {
        let mut all = self.0.lock();
        visit(all.entry(follower).or_default())
    }

    /// Records that a follower has accepted entries or a snapshot chunk.
    pub(crate) fn record(&self, follower: NodeId) {
        self.with_follower(follower, |progress| {
            progress.at = Some(clock::boot());
            progress.error = None;
        });
    }

    pub(crate) fn last(&self, follower: NodeId) -> Option<Duration> {
        self.with_follower(follower, |progress| progress.at)
    }

    /// When each follower has last made progress.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Duration> {
        let all = self.0.lock();
        all.iter()
            .filter_map(|(follower, progress)| Some((*follower, progress.at?)))
            .collect()
    }

    pub(crate) fn record_error(&self, follower: NodeId, why: String) {
        self.with_follower(follower, |progress| progress.error = Some(why));
    }

    /// Returns why the last send to a follower failed, unless it has made progress since.
    pub(crate) fn error(&self, follower: NodeId) -> Option<String> {
        self.with_follower(follower, |progress| progress.error.clone())
    }
}
