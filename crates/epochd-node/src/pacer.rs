//! Distinguishes occasional work, which is done at once, from a steady load, which is worth
//! batching.

use std::time::Duration;

/// How much unused time can be saved up for a burst.
const SAVED_MAX: Duration = Duration::from_millis(300);
/// The longest pause.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(20);

/// A token bucket whose tokens are time. It starts full.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    /// When the bucket will be full again, by the boot clock.
    full: Duration,
}

impl Pacer {
    /// Records one unit of work, which is allowed once per `interval` on average. Returns how long
    /// to pause before the next unit.
    pub(crate) fn count(&mut self, interval: Duration, now: Duration) -> Duration {
        let used = (self.full.saturating_sub(now) + interval).min(SAVED_MAX + PAUSE_MAX);
        self.full = now + used;
        used.saturating_sub(SAVED_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_above_the_rate_is_paused_and_a_rest_ends_that() {
        let mut pacer = Pacer::default();
        let interval = Duration::from_millis(10);
        let mut pause_ms = |at_ms| {
            pacer
                .count(interval, Duration::from_millis(at_ms))
                .as_millis()
        };
        assert!((0..100).all(|n| pause_ms(10 * n) == 0));
        assert!((0..30).all(|_| pause_ms(1_000) == 0));
        assert_eq!(
            [1_000, 1_010, 1_010, 1_010, 1_040].map(pause_ms),
            [10, 10, 20, 20, 0]
        );
    }
}
