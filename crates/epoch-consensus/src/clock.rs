//! The two clocks, and the only place that reads them.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};

use crate::platform::BOOT_CLOCK;
use crate::{drills, os};

/// Both clocks, read together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    /// See [`boot`].
    pub boot: Duration,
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
pub fn boot() -> Duration {
    os::simulated().map_or_else(|| read(BOOT_CLOCK), |machine| machine.boot)
}

/// Time since 1970; zero for a clock set before it.
pub fn wall() -> Duration {
    let real = || drills::bend(read(ClockId::Realtime));
    os::simulated().map_or_else(real, |machine| machine.wall)
}

/// Milliseconds since 1970.
pub fn wall_ms() -> u64 {
    ms(wall())
}

/// In milliseconds.
pub fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// In microseconds.
pub fn us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Ticks at once, and then at each multiple of `period` on the boot clock. So a node's timers fire
/// together, and waking costs an idle node more than their work. Missed ticks are skipped.
pub fn ticks(period: Duration) -> Interval {
    let now = Instant::now();
    let last = now.checked_sub(since_tick(period)).unwrap_or(now);
    let mut ticks = tokio::time::interval_at(last, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// Sleeps until the next of those [`ticks`].
pub fn next_tick(period: Duration) -> Sleep {
    tokio::time::sleep(period - since_tick(period))
}

fn since_tick(period: Duration) -> Duration {
    Duration::from_micros(us(boot()).checked_rem(us(period)).unwrap_or(0))
}

fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u32::try_from(time.tv_nsec).unwrap_or(0);
    Duration::new(seconds, nanos)
}
