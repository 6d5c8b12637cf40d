//! How slow the links and the disks are, and the time-outs that follow from that.

use std::time::Duration;

use epoch_core::NodeId;

use super::Protocol;
use crate::timing::{COMMITS_ALLOWED, FLUSH_COUNTS_FOR, FLUSH_SHOWN_AFTER, SLOW_DISK};
use crate::types::LogId;

/// The latest measurements of one thing, newest first.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Samples([Option<Duration>; 5]);

impl Samples {
    pub(super) fn with(mut self, newest: Duration) -> Self {
        self.0.rotate_right(1);
        self.0[0] = Some(newest);
        self
    }

    fn median(self) -> Duration {
        median(self.0.into_iter().flatten())
    }
}

/// The higher of two in the middle, and zero without any.
fn median(times: impl Iterator<Item = Duration>) -> Duration {
    let mut times: Vec<_> = times.collect();
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// The writes of this node's log, which run one after another.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Flushes {
    unfinished: usize,
    /// When the running write began, or else when the last one ended.
    since: Duration,
    samples: Samples,
}

impl Flushes {
    pub(crate) fn on_queued(&mut self, now: Duration) {
        if !self.is_running() {
            self.since = now;
        }
        self.unfinished += 1;
    }

    /// The running write was a single flush. Returns how long that took.
    pub(crate) fn on_flushed(&mut self, now: Duration) -> Duration {
        let took = now.saturating_sub(self.since);
        self.samples = self.samples.with(took);
        took
    }

    pub(crate) fn on_done(&mut self, now: Duration) {
        (self.unfinished, self.since) = (self.unfinished.saturating_sub(1), now);
    }

    pub(super) fn is_running(&self) -> bool {
        self.unfinished > 0
    }

    /// How long a flush takes at `now`. This rises at once, even before a slow flush has ended.
    pub(crate) fn time(&self, now: Duration) -> Duration {
        let passed = now.saturating_sub(self.since);
        let running = self.is_running().then_some(passed);
        let last = self.samples.0[0].filter(|_| passed < FLUSH_COUNTS_FOR);
        self.samples
            .median()
            .max(running.max(last).unwrap_or_default())
    }

    /// As [`Self::time`], but a single flush counts only while it hangs.
    pub(crate) fn usual_time(&self, now: Duration) -> Duration {
        let passed = now.saturating_sub(self.since);
        match self.is_running() && passed >= FLUSH_SHOWN_AFTER {
            true => self.time(now),
            false => self.samples.median(),
        }
    }
}

/// What the protocol knows of this node's disk.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OwnDisk {
    pub(crate) flushes: Flushes,
    pub(crate) last_log_id: Option<LogId>,
}

impl Protocol {
    /// The round trip to a reachable peer.
    pub(crate) fn round_trip_to(&self, peer: NodeId) -> Option<Duration> {
        let answer = self.answer_since(peer, self.recently())?;
        Some(answer.round_trips.median())
    }

    /// How long a flush takes on this node, or on a reachable peer that reports it.
    pub(crate) fn flush_of(&self, node: NodeId) -> Option<Duration> {
        match node == self.me {
            true => Some(self.disk.flushes.time(self.now.boot)),
            false => self.answer_since(node, self.recently())?.flush,
        }
    }

    /// The round trip to the farthest reachable voter.
    pub(crate) fn round_trip(&self) -> Duration {
        let all = self.able_voters().map(|(_, it)| it.round_trips.median());
        all.max().unwrap_or_default()
    }

    /// What a commit costs at least: a round trip to the nearest voter, and the usual flush.
    pub(crate) fn least_commit_time(&self) -> Duration {
        let all = self.able_voters().flat_map(|(_, it)| it.round_trips.0);
        all.flatten().min().unwrap_or_default() + self.disk.flushes.samples.median()
    }

    /// How long a commit may take: a round trip, and a flush here and on a majority.
    pub(super) fn commit_time(&self) -> Duration {
        let own = self.disk.flushes.time(self.now.boot);
        let others = self.able_voters().filter_map(|(_, it)| it.flush);
        let flush = own.max(median(others.chain([own])));
        self.round_trip().saturating_add(flush)
    }

    /// Stretches a time-out that waits for round trips and flushes.
    pub(crate) fn stretch(&self, time_out: Duration) -> Duration {
        time_out.saturating_add(self.commit_time().saturating_mul(COMMITS_ALLOWED))
    }

    /// Whether a majority without `node` could lead, and has much faster disks. One of them can then
    /// win an election, and commits without waiting for `node`.
    pub(crate) fn has_slow_disk(&self, node: NodeId) -> bool {
        let (factor, margin) = SLOW_DISK;
        let flush = |node| self.flush_of(node).unwrap_or_default();
        let faster_than = flush(node).saturating_sub(margin + self.round_trip()) / factor;
        let could_lead = |node| {
            let mut voters = self.able_voters();
            node == self.me || voters.any(|(it, has)| it == node && has.knows_time && !has.quiet)
        };
        let is_faster = |voter| flush(voter) < faster_than && could_lead(voter);
        self.voters.has_majority(is_faster)
    }
}
