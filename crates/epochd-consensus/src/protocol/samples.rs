//! Keeps a sliding window of measured durations. The window's median ignores a single outlier.

use std::time::Duration;

/// The latest round trips or flush times, newest first.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Samples([Option<Duration>; 5]);

impl Samples {
    pub(super) fn with(mut self, newest: Duration) -> Self {
        self.0.rotate_right(1);
        self.0[0] = Some(newest);
        self
    }

    pub(super) fn iter(self) -> impl Iterator<Item = Duration> {
        self.0.into_iter().flatten()
    }

    pub(super) fn median(self) -> Duration {
        median(self.iter())
    }

    pub(super) fn newest(self) -> Option<Duration> {
        self.0[0]
    }

    pub(super) fn second_newest(self) -> Option<Duration> {
        self.0[1]
    }

    /// Returns the median or the newest sample, whichever is higher.
    pub(super) fn pessimistic(self) -> Duration {
        self.median().max(self.newest().unwrap_or_default())
    }
}

/// Returns the upper median, or zero if there are no times.
pub(super) fn median(times: impl Iterator<Item = Duration>) -> Duration {
    let mut times: Vec<_> = times.collect();
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}
