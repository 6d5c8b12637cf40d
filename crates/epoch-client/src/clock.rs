//! The lease clock. Like the cluster's time, it keeps running while this machine is suspended.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The longest that a timer sleeps before the lease clock is read again. While the machine is
/// suspended, timers stop but the lease keeps running. This limit ensures that a lapsed lease is
/// noticed soon after the machine resumes.
const TICK: Duration = Duration::from_millis(250);

/// The monotonic milliseconds that leases are measured in: the time since boot, except in tests.
#[derive(Clone, Default)]
pub struct Clock(Option<Arc<dyn Fn() -> u64 + Send + Sync>>);

impl Clock {
    /// Creates a clock for tests, which gets the time from `read_ms`.
    pub fn given(read_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(read_ms)))
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.0
            .as_ref()
            .map_or_else(epoch_os::clock::boot_ms, |read_ms| read_ms())
    }

    /// Microseconds since 1970. A test's clock counts them from its own start.
    pub(crate) fn wall_us(&self) -> u64 {
        match &self.0 {
            Some(read_ms) => read_ms().saturating_mul(1_000),
            None => u64::try_from(epoch_os::clock::wall().as_micros()).unwrap_or(0),
        }
    }

    /// Sleeps until `wake_ms`, but no longer than one [`TICK`]. With `None` it sleeps forever.
    pub(crate) async fn sleep_until(&self, wake_ms: Option<u64>) {
        let Some(wake_ms) = wake_ms else {
            return std::future::pending().await;
        };
        let left = wake_ms.saturating_sub(self.now_ms());
        if left > 0 {
            tokio::time::sleep(Duration::from_millis(left).min(TICK)).await;
        }
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            None => "the boot clock",
            Some(_) => "a test's clock",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_sleep_ends_at_its_time_or_after_one_tick() {
        let clock = Clock::given(|| 5_000);
        for (wake_ms, slept_ms) in [(0, 0), (5_000, 0), (5_020, 20), (9_000, 250)] {
            let began = tokio::time::Instant::now();
            clock.sleep_until(Some(wake_ms)).await;
            assert_eq!(began.elapsed(), Duration::from_millis(slept_ms));
        }
    }
}
