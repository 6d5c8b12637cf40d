//! What is in flight to each follower, and whether it makes progress.

use std::collections::BTreeSet;
use std::time::Duration;

use epoch_core::NodeId;

use super::{Liveness, recently};
use crate::clock;

impl Liveness {
    /// Marks entries or a snapshot as in flight to a follower, until the guard is dropped.
    pub(crate) fn sending(&self, follower: NodeId) -> SendGuard {
        *self.lock().sending.entry(follower).or_default() += 1;
        SendGuard {
            liveness: self.clone(),
            follower,
        }
    }

    pub(crate) fn is_sending(&self, follower: NodeId) -> bool {
        let inner = self.lock();
        inner.sending.get(&follower).is_some_and(|count| *count > 0)
    }

    /// Records that a follower has accepted entries or a snapshot chunk.
    pub(crate) fn record_progress(&self, follower: NodeId) {
        let mut inner = self.lock();
        inner.progressed.insert(follower, clock::boot());
        inner.send_errors.remove(&follower);
    }

    pub(crate) fn last_progress_of(&self, follower: NodeId) -> Option<Duration> {
        self.lock().progressed.get(&follower).copied()
    }

    /// When any voter last made progress.
    pub(crate) fn last_progress(&self) -> Option<Duration> {
        let inner = self.lock();
        let progressed = inner.progressed.iter();
        let voters = progressed.filter(|(follower, _)| inner.voters.contains(**follower));
        voters.map(|(_, at)| *at).max()
    }

    pub(crate) fn record_send_error(&self, follower: NodeId, why: String) {
        self.lock().send_errors.insert(follower, why);
    }

    /// Why the last send to a follower failed, unless it has made progress since.
    pub(crate) fn send_error(&self, follower: NodeId) -> Option<String> {
        self.lock().send_errors.get(&follower).cloned()
    }

    /// The followers that this node reports as stalled.
    pub(crate) fn stalled_followers(&self) -> Vec<NodeId> {
        self.lock().stalled.iter().copied().collect()
    }

    /// Replaces that report, and returns the previous one.
    pub(crate) fn set_stalled(&self, followers: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        std::mem::replace(&mut self.lock().stalled, followers)
    }

    /// Whether this node or a reachable leader reports the follower as stalled.
    pub(crate) fn is_stalled(&self, follower: NodeId) -> bool {
        let inner = self.lock();
        let mut answers = inner.answers_since(recently());
        inner.stalled.contains(&follower) || answers.any(|it| it.stalled.contains(&follower))
    }
}

/// See [`Liveness::sending`].
#[derive(Debug)]
pub(crate) struct SendGuard {
    liveness: Liveness,
    follower: NodeId,
}

impl Drop for SendGuard {
    fn drop(&mut self) {
        if let Some(count) = self.liveness.lock().sending.get_mut(&self.follower) {
            *count = count.saturating_sub(1);
        }
    }
}
