//! How slow the links and the disks are, and the time-outs that follow from that.

use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::health::FLUSH_MS_MAX;

use super::{PeerStatus, Protocol};
use crate::timing::{
    COMMIT_TIME_MAX, COMMITS_ALLOWED, FLUSH_ASSUMED, FLUSH_COUNTS_FOR, FLUSH_HANGS_AFTER,
    FLUSH_SHOWN_AFTER, LOG_IDLE_AFTER, PROBE_DISK_AFTER, SLOW_DISK,
};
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

    fn newest(self) -> Option<Duration> {
        self.0[0]
    }

    /// The median, or the newest if that is higher.
    fn cautious(self) -> Duration {
        self.median().max(self.newest().unwrap_or_default())
    }
}

/// The higher of two in the middle, and zero without any.
fn median(times: impl Iterator<Item = Duration>) -> Duration {
    let mut times: Vec<_> = times.collect();
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// The writes of this node's log, which run one after another, and the probes of its disk between them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Flushes {
    unfinished: usize,
    /// When the running write began, or else when the last one ended.
    since: Duration,
    /// The log's flushes, for time-outs.
    samples: Samples,
    /// Flushes and probes, for operators. They are never forgotten, only replaced.
    shown: Samples,
    /// When the newest of those ended.
    measured: Duration,
    /// When the running probe began, unless a flush has ended since.
    probe_begun: Option<Duration>,
}

impl Flushes {
    pub(crate) fn on_queued(&mut self, now: Duration) {
        if !self.is_running() {
            (self.samples, self.since) = (self.recent(now), now);
        }
        self.unfinished += 1;
    }

    /// The running write was a single flush. Returns how long that took.
    pub(crate) fn on_flushed(&mut self, now: Duration) -> Duration {
        let took = now.saturating_sub(self.since);
        self.samples = self.samples.with(took);
        self.show(took, now);
        took
    }

    /// Whether the caller must probe the disk now. A slow one is probed at every tick, so that its
    /// recovery shows soon.
    pub(crate) fn begin_probe_if_due(&mut self, now: Duration) -> bool {
        let is_slow = self.shown.cautious() > Duration::from_millis(FLUSH_MS_MAX);
        let is_due = self.is_idle(now) && (is_slow || now >= self.measured + PROBE_DISK_AFTER);
        if is_due {
            self.probe_begun = Some(now);
        }
        is_due
    }

    pub(crate) fn on_probed(&mut self, now: Duration) {
        if let Some(begun) = self.probe_begun {
            self.show(now.saturating_sub(begun), now);
        }
    }

    fn show(&mut self, took: Duration, now: Duration) {
        self.shown = self.shown.with(took);
        self.measured = now;
        self.probe_begun = None;
    }

    pub(crate) fn on_done(&mut self, now: Duration) {
        (self.unfinished, self.since) = (self.unfinished.saturating_sub(1), now);
    }

    pub(crate) fn is_running(&self) -> bool {
        self.unfinished > 0
    }

    pub(super) fn is_idle(&self, now: Duration) -> bool {
        !self.is_running() && now >= self.since + LOG_IDLE_AFTER
    }

    /// How long a flush takes at `now`. This rises at once, even before a slow flush has ended.
    pub(crate) fn time(&self, now: Duration) -> Duration {
        self.time_with_probes_from(FLUSH_SHOWN_AFTER, now)
    }

    /// Probes count only if they take `least` or longer.
    fn time_with_probes_from(&self, least: Duration, now: Duration) -> Duration {
        let ended = self.once_ended(self.recent(now).cautious());
        let probed = self.usual_time(now).filter(|time| *time >= least);
        ended.max(self.running(now).max(probed).unwrap_or_default())
    }

    /// For operators. A single long flush or probe counts until a faster one has ended.
    pub(crate) fn usual_time(&self, now: Duration) -> Option<Duration> {
        let last = self.shown.newest().map(|took| self.once_ended(took));
        let probing = self.probe_begun.map(|begun| now.saturating_sub(begun));
        let latest = last.max(self.running(now)).max(probing);
        let long = latest.filter(|time| *time >= FLUSH_SHOWN_AFTER);
        let usual = last.map(|_| self.once_ended(self.shown.median()));
        usual.max(long)
    }

    /// A disk no longer hangs once its flush has ended, unless the one before took as long.
    fn once_ended(&self, took: Duration) -> Duration {
        let [last, before, ..] = self.shown.0;
        match last.min(before) >= Some(FLUSH_HANGS_AFTER) {
            true => took,
            false => took.min(FLUSH_HANGS_AFTER.saturating_sub(Duration::from_millis(1))),
        }
    }

    fn running(&self, now: Duration) -> Option<Duration> {
        self.is_running().then(|| now.saturating_sub(self.since))
    }

    fn recent(&self, now: Duration) -> Samples {
        match self.is_running() || now < self.since + FLUSH_COUNTS_FOR {
            true => self.samples,
            false => Samples::default(),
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

    pub(crate) fn own_flush(&self) -> Duration {
        self.disk.flushes.time(self.now.boot)
    }

    /// The round trip to the farthest reachable voter.
    pub(crate) fn round_trip(&self) -> Duration {
        let all = self.able_voters().map(|(_, it)| it.round_trips.median());
        all.max().unwrap_or_default()
    }

    /// What a commit costs at least: a round trip to the nearest voter, and the usual flush.
    pub(crate) fn least_commit_time(&self) -> Duration {
        let all = self.able_voters().flat_map(|(_, it)| it.round_trips.0);
        all.flatten().min().unwrap_or_default() + self.disk.flushes.recent(self.now.boot).median()
    }

    /// How long a commit may take: a round trip, and a flush here and on a majority.
    pub(super) fn commit_time(&self) -> Duration {
        let own = self.own_flush();
        let others = self.able_voters().filter_map(|(_, it)| it.flush);
        // While voters are away, a majority needs slower disks than the median.
        let needed = self.flush_of_majority(|_, it| it.flush).unwrap_or(own);
        let flush = needed.max(median(others.chain([own])));
        self.round_trip().saturating_add(flush).min(COMMIT_TIME_MAX)
    }

    /// Stretches a time-out that waits for round trips and flushes.
    pub(crate) fn stretch(&self, time_out: Duration) -> Duration {
        time_out.saturating_add(self.commit_time().saturating_mul(COMMITS_ALLOWED))
    }

    /// The flush time of the fastest majority that this node reaches without `absent`.
    pub(crate) fn flush_without(&self, absent: NodeId) -> Option<Duration> {
        self.flush_of_majority(|voter, it| {
            (voter != absent && !it.quiet).then(|| it.flush.unwrap_or(FLUSH_ASSUMED))
        })
    }

    /// The flush time of the fastest majority, among this node and the reachable voters that `flush_of` counts.
    fn flush_of_majority(
        &self,
        flush_of: impl Fn(NodeId, &PeerStatus) -> Option<Duration>,
    ) -> Option<Duration> {
        let flushes = || {
            self.able_voters()
                .filter_map(|(voter, it)| Some((voter, flush_of(voter, it)?)))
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
        let answer = self.answer_since(peer, self.recently());
        answer.is_some_and(|it| it.flush < Some(FLUSH_HANGS_AFTER))
    }

    /// Whether another voter would do much better as leader: it reaches a majority without this node,
    /// and their disks are much faster.
    pub(crate) fn has_slow_disk(&self) -> bool {
        let (factor, margin) = SLOW_DISK;
        // Nodes probe at different times. If all disks stall, the others must have noticed by now:
        // none of them could be elected, and sessions need a leader.
        let own = self
            .disk
            .flushes
            .time_with_probes_from(FLUSH_HANGS_AFTER, self.now.boot);
        let faster_than = own.saturating_sub(margin + self.round_trip()) / factor;
        let mut rivals = self
            .able_voters()
            .filter(|(_, it)| it.knows_time && !it.quiet);
        rivals.any(|(_, it)| it.flush_without_me.is_some_and(|flush| flush < faster_than))
    }
}
