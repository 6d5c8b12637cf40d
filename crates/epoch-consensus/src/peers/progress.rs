//! Whether each follower makes progress.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use epoch_core::NodeId;

use crate::clock;

#[derive(Debug, Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<BTreeMap<NodeId, FollowerProgress>>>);

#[derive(Debug, Default)]
struct FollowerProgress {
    /// When it last accepted entries or a snapshot chunk.
    at: Option<Duration>,
    /// The last send error since then.
    error: Option<String>,
}

impl Progress {
    fn of<T>(&self, follower: NodeId, visit: impl FnOnce(&mut FollowerProgress) -> T) -> T {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        visit(all.entry(follower).or_default())
    }

    /// Records that a follower has accepted entries or a snapshot chunk.
    pub(crate) fn record(&self, follower: NodeId) {
        self.of(follower, |it| {
            (it.at, it.error) = (Some(clock::boot()), None)
        });
    }

    pub(crate) fn last(&self, follower: NodeId) -> Option<Duration> {
        self.of(follower, |it| it.at)
    }

    /// When each follower has last made progress.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Duration> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter()
            .filter_map(|(follower, it)| Some((*follower, it.at?)))
            .collect()
    }

    pub(crate) fn record_error(&self, follower: NodeId, why: String) {
        self.of(follower, |it| it.error = Some(why));
    }

    /// Why the last send to a follower failed, unless it has made progress since.
    pub(crate) fn error(&self, follower: NodeId) -> Option<String> {
        self.of(follower, |it| it.error.clone())
    }
}
