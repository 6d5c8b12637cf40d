//! Clocks for histories, verifiers and measurements.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::clock_gettime;

use crate::platform::BOOT_CLOCK;

/// The time since the machine started. All processes share this clock, and it never steps back.
pub fn boot() -> Duration {
    Duration::try_from(clock_gettime(BOOT_CLOCK)).unwrap_or_default()
}

/// The time that has passed since an earlier reading of [`boot`].
pub fn since(earlier: Duration) -> Duration {
    boot().saturating_sub(earlier)
}

/// [`boot`] in nanoseconds.
pub fn boot_ns() -> u64 {
    u64::try_from(boot().as_nanos()).unwrap_or(u64::MAX)
}

/// Milliseconds since 1970.
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
