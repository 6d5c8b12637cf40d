//! Decides on the fetches outside the schedule: for an unknown key, and after a freeze.

use std::sync::Mutex;
use std::time::Duration;

use epoch_clock::ms;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::sync::lock;

/// A step of the fetch loop that is this late shows that the process was frozen, as by SIGSTOP, a
/// suspended machine or a serverless runtime. The trust may then be of any age.
const LATE_MS: u64 = 1_000;
/// How long after a freeze callers wait for a fetch. All callers share this time.
const CATCH_UP_MS_MAX: u64 = 10_000;

/// Numbers all fetches, and allows at most one on-demand fetch for each `cool_down`.
#[derive(Debug)]
pub(super) struct RefetchLimiter {
    cool_down: Duration,
    clock: Clock,
    state: Mutex<FetchCounts>,
    wakeup: Notify,
}

#[derive(Debug, Default)]
struct FetchCounts {
    /// How many fetches have begun, scheduled or on demand.
    begun: u64,
    /// The number of the last on-demand fetch, and when it was requested.
    last: Option<(u64, Instant)>,
    /// When the fetch loop must take its next step, on the boot clock.
    due_ms: Option<u64>,
    /// The number of the first fetch after the last freeze, and when the wait for it ends.
    catch_up: Option<(u64, u64)>,
}

impl RefetchLimiter {
    pub(super) fn new(cool_down: Duration, clock: Clock) -> Self {
        Self {
            cool_down,
            clock,
            state: Mutex::new(FetchCounts::default()),
            wakeup: Notify::new(),
        }
    }

    /// Requests a fetch, and returns the number of the fetch to wait for. During the cool-down, no
    /// fetch is requested. The number is then the previous on-demand fetch's, which may have finished.
    pub(super) fn request(&self) -> u64 {
        let mut state = lock(&self.state);
        match state.last {
            Some((number, at)) if at.elapsed() < self.cool_down => number,
            Some(_) | None => {
                let number = state.begun + 1;
                state.last = Some((number, Instant::now()));
                self.wakeup.notify_one();
                number
            }
        }
    }

    /// Requests a fetch, even during the cool-down. Returns its number.
    pub(super) fn request_now(&self) -> u64 {
        lock(&self.state).last = None;
        self.request()
    }

    /// Records that the fetch loop takes its next step within `limit`.
    pub(super) fn expect_step_within(&self, limit: Duration) {
        let mut state = lock(&self.state);
        let now_ms = self.detect_freeze(&mut state);
        state.due_ms = Some(now_ms.saturating_add(ms(limit)));
    }

    /// Shortly after a freeze, returns the number of the fetch to wait for, and the longest wait.
    pub(super) fn catch_up(&self) -> Option<(u64, Duration)> {
        let mut state = lock(&self.state);
        let now_ms = self.detect_freeze(&mut state);
        let (number, until_ms) = state.catch_up.filter(|(_, until_ms)| now_ms < *until_ms)?;
        Some((number, Duration::from_millis(until_ms - now_ms)))
    }

    /// Requests a fetch if the fetch loop is late, and returns the time. A running fetch does not
    /// count, because its answer may be from before the freeze.
    fn detect_freeze(&self, state: &mut FetchCounts) -> u64 {
        let now_ms = self.clock.now_ms();
        let is_late = |due_ms| now_ms.saturating_sub(due_ms) > LATE_MS;
        if state.due_ms.is_some_and(is_late) {
            let until_ms = now_ms + CATCH_UP_MS_MAX;
            state.catch_up = Some((state.begun + 1, until_ms));
            state.due_ms = Some(until_ms);
            self.wakeup.notify_one();
        }
        now_ms
    }

    /// Waits until there is a request for a fetch that has not begun yet.
    pub(super) async fn requested(&self) {
        loop {
            self.wakeup.notified().await;
            let state = lock(&self.state);
            let on_demand = state.last.map(|(number, _)| number);
            let catch_up = state.catch_up.map(|(number, _)| number);
            if on_demand.max(catch_up) > Some(state.begun) {
                return;
            }
        }
    }

    /// Counts a new fetch. Returns its number, and whether it is on demand.
    pub(super) fn begin(&self) -> (u64, bool) {
        let mut state = lock(&self.state);
        self.detect_freeze(&mut state);
        state.begun += 1;
        let number = state.begun;
        (number, state.last.is_some_and(|(last, _)| last == number))
    }
}
