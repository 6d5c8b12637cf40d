//! Measures how long a flush takes on this node's disk.
//!
//! Invariant: the estimates include a flush that is still running. A disk that hangs completes nothing,
//! so it would look healthy forever if only completed flushes counted.
//!
//! There are two estimates. [`Flushes::time`] is for time-outs, and rises at once.
//! [`Flushes::usual_time`] is for operators, and ignores short outliers. While the log is idle,
//! probes (`storage/idle_probe.rs`) keep both current.

use std::time::Duration;

use epoch_proto::health::FLUSH_MS_MAX;

use super::samples::Samples;
use crate::timing::{
    FLUSH_COUNTS_FOR, FLUSH_HANGS_AFTER, FLUSH_SHOWN_AFTER, LOG_IDLE_AFTER, PROBE_DISK_AFTER,
};
use crate::types::LogId;

/// Tracks the writes of this node's log, which run one after another. Also tracks the probes that
/// measure the disk between the writes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Flushes {
    /// How many writes are queued or running.
    unfinished: usize,
    /// When the running write began, or else when the last one ended.
    since: Duration,
    /// The times of the log's flushes. Time-outs are based on these.
    log_samples: Samples,
    /// The times of both flushes and probes, which are shown to operators. They never expire; newer
    /// samples replace them.
    all_samples: Samples,
    /// When the newest flush or probe ended.
    last_measured: Duration,
    /// When the running probe began, unless a flush has ended since.
    probe_begun: Option<Duration>,
}

impl Flushes {
    /// Records that a write was queued for the log's thread.
    pub(crate) fn on_queued(&mut self, now: Duration) {
        if !self.is_running() {
            self.log_samples = self.recent(now);
            self.since = now;
        }
        self.unfinished += 1;
    }

    /// Records that the running write has completed a single flush, and returns how long that took.
    pub(crate) fn on_flushed(&mut self, now: Duration) -> Duration {
        let took = now.saturating_sub(self.since);
        self.log_samples = self.log_samples.with(took);
        self.record_sample(took, now);
        took
    }

    /// Whether the caller must probe the disk now. A slow disk is probed at every tick, so that its
    /// recovery shows soon.
    pub(crate) fn begin_probe_if_due(&mut self, now: Duration) -> bool {
        let is_slow = self.all_samples.pessimistic() > Duration::from_millis(FLUSH_MS_MAX);
        let is_due = self.is_idle(now) && (is_slow || now >= self.last_measured + PROBE_DISK_AFTER);
        if is_due {
            self.probe_begun = Some(now);
        }
        is_due
    }

    pub(crate) fn on_probed(&mut self, now: Duration) {
        if let Some(begun) = self.probe_begun {
            self.record_sample(now.saturating_sub(begun), now);
        }
    }

    fn record_sample(&mut self, took: Duration, now: Duration) {
        self.all_samples = self.all_samples.with(took);
        self.last_measured = now;
        self.probe_begun = None;
    }

    /// Records that a write has ended, with or without a flush.
    pub(crate) fn on_done(&mut self, now: Duration) {
        self.unfinished = self.unfinished.saturating_sub(1);
        self.since = now;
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

    /// Like [`Self::time`], but probes count only if they take `least` or longer.
    pub(super) fn time_with_probes_from(&self, least: Duration, now: Duration) -> Duration {
        let ended = self.cap_completed(self.recent(now).pessimistic());
        let probed = self.usual_time(now).filter(|time| *time >= least);
        ended.max(self.running(now).max(probed).unwrap_or_default())
    }

    /// The flush time that is shown to operators. A single long flush or probe counts only until a
    /// faster one has ended.
    pub(crate) fn usual_time(&self, now: Duration) -> Option<Duration> {
        let last = self
            .all_samples
            .newest()
            .map(|took| self.cap_completed(took));
        let probing = self.probe_begun.map(|begun| now.saturating_sub(begun));
        let latest = last.max(self.running(now)).max(probing);
        let long = latest.filter(|time| *time >= FLUSH_SHOWN_AFTER);
        let usual = last.map(|_| self.cap_completed(self.all_samples.median()));
        usual.max(long)
    }

    /// Caps the time of a completed flush just below [`FLUSH_HANGS_AFTER`], so that a single long flush
    /// does not make the disk count as hanging, and so keep the node out of elections. After two long
    /// flushes in a row, the time is not capped.
    fn cap_completed(&self, took: Duration) -> Duration {
        let last = self.all_samples.newest();
        let before = self.all_samples.second_newest();
        match last.min(before) >= Some(FLUSH_HANGS_AFTER) {
            true => took,
            false => took.min(FLUSH_HANGS_AFTER.saturating_sub(Duration::from_millis(1))),
        }
    }

    fn running(&self, now: Duration) -> Option<Duration> {
        self.is_running().then(|| now.saturating_sub(self.since))
    }

    /// The times of the log's recent flushes. Empty if the log has been idle for so long that the
    /// disk may have recovered.
    pub(super) fn recent(&self, now: Duration) -> Samples {
        match self.is_running() || now < self.since + FLUSH_COUNTS_FOR {
            true => self.log_samples,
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
