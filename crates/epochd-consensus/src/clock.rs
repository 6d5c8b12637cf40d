//! The node's boot clock and wall clock.
//!
//! Invariant: consensus reads both clocks only through this module. The simulation replaces them
//! here, and a drill shifts the wall clock here. Code that called `epoch_os::clock` directly would
//! escape both.

use std::time::Duration;

pub use epoch_os::clock::ms;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};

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

/// Time since boot, including suspend. Leases use this clock, because `Instant` stops during
/// suspend, so a lease measured by it would last longer than its holder believes.
pub fn boot() -> Duration {
    os::simulated().map_or_else(epoch_os::clock::boot, |machine| machine.boot)
}

/// Time since 1970; zero for a clock set before it.
pub fn wall() -> Duration {
    let real = || drills::shift_wall_clock(epoch_os::clock::kernel_wall());
    os::simulated().map_or_else(real, |machine| machine.wall)
}

/// Milliseconds since 1970.
pub fn wall_ms() -> u64 {
    ms(wall())
}

/// Converts a duration to microseconds.
pub fn us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Ticks at once, and then at each multiple of `period` on the boot clock. Missed ticks are
/// skipped.
///
/// All periodic timers of a node thus fire together. That matters because a wake-up costs an idle
/// node more than the timers' work.
pub fn ticks(period: Duration) -> Interval {
    let now = Instant::now();
    let last = now.checked_sub(since_tick(period)).unwrap_or(now);
    let mut ticks = tokio::time::interval_at(last, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// Sleeps until the next multiple of `period` on the boot clock, like [`ticks`].
pub fn next_tick(period: Duration) -> Sleep {
    tokio::time::sleep(period - since_tick(period))
}

fn since_tick(period: Duration) -> Duration {
    Duration::from_micros(us(boot()).checked_rem(us(period)).unwrap_or(0))
}
