//! The boot clock, which the simulation can replace. Every permit and deadline is measured by it.

use std::time::Duration;

/// A monotonic time that keeps running while the machine is suspended.
pub(crate) fn uptime() -> Duration {
    #[cfg(all(test, feature = "planted-bugs"))]
    if let Some(simulated) = simulated::now() {
        return simulated;
    }
    epoch_os::clock::boot()
}

#[cfg(all(test, feature = "planted-bugs"))]
pub(crate) mod simulated {
    use std::cell::Cell;
    use std::time::Duration;

    use tokio::time::Instant;

    thread_local! {
        /// The time at which the current runtime started, both on that runtime's clock and as the
        /// time since the simulation began.
        static STARTED: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
    }

    /// Makes this thread's simulated time continue from `now`, driven by the current runtime's
    /// clock.
    pub(crate) fn resume_at(now: Duration) {
        STARTED.set(Some((Instant::now(), now)));
    }

    /// The time since this thread's simulation began.
    pub(crate) fn now() -> Option<Duration> {
        let (instant, before) = STARTED.get()?;
        Some(before + instant.elapsed())
    }
}
