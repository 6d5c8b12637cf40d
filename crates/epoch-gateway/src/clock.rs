//! The gateway's two clocks.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::clock_gettime;

use crate::platform::BOOT_CLOCK;

/// Milliseconds since 1970.
pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// A monotonic time that keeps running while the machine is suspended.
pub(crate) fn uptime() -> Duration {
    #[cfg(all(test, feature = "planted-bugs"))]
    if let Some(simulated) = crate::simulation::time() {
        return simulated;
    }
    Duration::try_from(clock_gettime(BOOT_CLOCK)).unwrap_or_default()
}
