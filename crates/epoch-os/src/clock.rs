//! The machine's two clocks.
//!
//! Leases and deadlines use [`boot`]. The standard library's `Instant` stops while the machine is
//! suspended, so a holder that measured its lease by it would wake up and still count on a lease
//! that the cluster has ended.

use std::time::{Duration, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("epochd supports Linux and macOS. On Windows, use WSL 2");

#[cfg(target_os = "linux")]
const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// The clock that includes suspend. On macOS, unlike on Linux, that is the monotonic clock.
#[cfg(target_os = "macos")]
const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// The time since the machine started, including suspend. All processes share this clock, and it
/// never steps back.
pub fn boot() -> Duration {
    read(BOOT_CLOCK)
}

/// [`boot`] in milliseconds.
pub fn boot_ms() -> u64 {
    ms(boot())
}

/// [`boot`] in nanoseconds.
pub fn boot_ns() -> u64 {
    u64::try_from(boot().as_nanos()).unwrap_or(u64::MAX)
}

/// The time that has passed since an earlier reading of [`boot`].
pub fn since(earlier: Duration) -> Duration {
    boot().saturating_sub(earlier)
}

/// Returns the time since 1970, or zero if the clock is set to an earlier date. This clock can jump
/// forwards and backwards.
///
/// This clock is read through the C library, so under `faketime` a client agrees with the rest of
/// its process.
pub fn wall() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// The wall clock for a node. Like [`wall`], but on Linux no preloaded library can shift it.
pub fn kernel_wall() -> Duration {
    read(ClockId::Realtime)
}

/// [`wall`] in milliseconds.
pub fn unix_ms() -> u64 {
    ms(wall())
}

/// A duration in whole milliseconds, at most `u64::MAX`.
pub fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn read(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}
