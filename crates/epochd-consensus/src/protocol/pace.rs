//! Adapts time-outs to the measured round trips and flushes, and detects a slow disk.
//!
//! Invariant: a time-out that waits for commits is *stretched* by what a commit takes now, up to a
//! cap. With fixed time-outs, each election on slow disks would expire before its votes are
//! flushed, and the cluster would never have a leader.
//!
//! A disk counts as slow only if a quorum has much faster disks. If all disks are slow, the leader
//! stays.

use std::time::Duration;

use epoch_core::NodeId;

use super::samples::median;
use super::{PeerStatus, Protocol};
use crate::timing::{
    COMMIT_TIME_MAX, COMMITS_ALLOWED, FLUSH_HANGS_AFTER, SLOW_DISK_FACTOR, SLOW_DISK_MARGIN,
};

impl Protocol {
    /// The round trip to a reachable peer.
    pub(crate) fn round_trip_to(&self, peer: NodeId) -> Option<Duration> {
        let answer = self.answer_since(peer, self.valid_since())?;
        Some(answer.round_trips.median())
    }

    pub(crate) fn own_flush(&self) -> Duration {
        self.disk.flushes.time(self.now.boot)
    }

    /// The round trip to the farthest reachable voter.
    pub(crate) fn round_trip(&self) -> Duration {
        let all = self
            .reachable_voters()
            .map(|(_, status)| status.round_trips.median());
        all.max().unwrap_or_default()
    }

    /// Returns the least time that a commit takes: a round trip to the nearest voter, plus the usual
    /// flush.
    pub(crate) fn least_commit_time(&self) -> Duration {
        let round_trips = self
            .reachable_voters()
            .flat_map(|(_, status)| status.round_trips.iter());
        let flush = self.disk.flushes.recent(self.now.boot).median();
        round_trips.min().unwrap_or_default() + flush
    }

    /// Returns how long a commit may take: a round trip, and a flush here and on a majority.
    pub(super) fn commit_time(&self) -> Duration {
        let own = self.own_flush();
        let others = self.reachable_voters().map(|(_, status)| status.flush);
        // While some voters are unreachable, a majority may need slower disks than the median.
        let needed = self.flush_of_majority(|_, _| true).unwrap_or(own);
        let flush = needed.max(median(others.chain([own])));
        self.round_trip().saturating_add(flush).min(COMMIT_TIME_MAX)
    }

    /// Stretches a time-out that waits for round trips and flushes.
    pub(crate) fn stretch(&self, time_out: Duration) -> Duration {
        time_out.saturating_add(self.commit_time().saturating_mul(COMMITS_ALLOWED))
    }

    /// Returns the flush time of the fastest majority that this node can form without the voter
    /// `absent`.
    pub(crate) fn flush_without(&self, absent: NodeId) -> Option<Duration> {
        self.flush_of_majority(|voter, status| voter != absent && !status.quiet)
    }

    /// Returns the flush time of the fastest majority, among this node and the reachable voters for
    /// which `counts` is true.
    fn flush_of_majority(&self, counts: impl Fn(NodeId, &PeerStatus) -> bool) -> Option<Duration> {
        let flushes = || {
            self.reachable_voters()
                .filter(|(voter, status)| counts(*voter, status))
                .map(|(voter, status)| (voter, status.flush))
        };
        let own = self.own_flush();
        let limits = flushes().map(|(_, flush)| own.max(flush));
        let is_within = |limit, voter| flushes().any(|(of, flush)| of == voter && flush <= limit);
        limits
            .filter(|limit| self.is_quorum(|voter| is_within(*limit, voter)))
            .min()
    }

    /// Whether a peer answers pings, and its disk does not hang.
    pub(crate) fn is_working(&self, peer: NodeId) -> bool {
        let answer = self.answer_since(peer, self.valid_since());
        answer.is_some_and(|status| status.flush < FLUSH_HANGS_AFTER)
    }

    /// Whether this node's disk is so slow that another voter should lead. That is the case if the
    /// other voter reaches a majority without this node, and that majority's disks are much faster.
    pub(crate) fn has_slow_disk(&self) -> bool {
        // Count a probe of the idle disk only once it has run long enough to count as hanging, because
        // nodes probe at different times. If all disks stall, the other nodes will have noticed their
        // own stalls by then. None of them could be elected, so this node stays the leader.
        let flushes = &self.disk.flushes;
        let own = flushes.time_with_probes_from(FLUSH_HANGS_AFTER, self.now.boot);
        let faster_than =
            own.saturating_sub(SLOW_DISK_MARGIN + self.round_trip()) / SLOW_DISK_FACTOR;
        let mut successors = self
            .reachable_voters()
            .filter(|(_, status)| status.knows_time && !status.quiet);
        successors.any(|(_, status)| {
            status
                .flush_without_me
                .is_some_and(|flush| flush < faster_than)
        })
    }
}
