//! Faults that drills inject into a running process. Outside a drill, both values are zero.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// An offset that is added to the wall clock.
pub static CLOCK_OFFSET_MS: AtomicI64 = AtomicI64::new(0);
/// A delay that is added to each flush of the log.
pub static FLUSH_DELAY_MS: AtomicI64 = AtomicI64::new(0);

/// Blocks for [`FLUSH_DELAY_MS`].
pub(crate) fn delay_flush() {
    if let Ok(ms @ 1..) = u64::try_from(FLUSH_DELAY_MS.load(Ordering::Relaxed)) {
        std::thread::sleep(Duration::from_millis(ms));
    }
}

/// Applies [`CLOCK_OFFSET_MS`] to a reading of the wall clock.
pub(crate) fn shift_wall_clock(wall: Duration) -> Duration {
    let ms = CLOCK_OFFSET_MS.load(Ordering::Relaxed);
    let offset = Duration::from_millis(ms.unsigned_abs());
    match ms < 0 {
        true => wall.saturating_sub(offset),
        false => wall.saturating_add(offset),
    }
}
