//! The two clocks, and the only place that reads them.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Both clocks, read together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reading {
    /// See [`boot`].
    pub(crate) boot: Duration,
    /// See [`wall`].
    pub(crate) wall: Duration,
}

pub(crate) fn read_both() -> Reading {
    Reading {
        boot: boot(),
        wall: wall(),
    }
}

/// Time since boot, including suspend. Leases use it: `Instant` stops during suspend, so a lease
/// measured by it would last longer than its holder believes.
pub(crate) fn boot() -> Duration {
    read(ClockId::Boottime)
}

/// Time since 1970; zero for a clock set before it.
pub(crate) fn wall() -> Duration {
    crate::drills::bend(read(ClockId::Realtime))
}

/// [`wall`] in milliseconds.
pub(crate) fn wall_ms() -> u64 {
    ms(wall())
}

/// In milliseconds.
pub(crate) fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u32::try_from(time.tv_nsec).unwrap_or(0);
    Duration::new(seconds, nanos)
}
