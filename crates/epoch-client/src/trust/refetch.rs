//! Rate-limits the fetches that certificates with unknown keys trigger.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::sync::lock;

/// Numbers all fetches, and allows at most one on-demand fetch for each `cool_down`.
#[derive(Debug)]
pub(super) struct RefetchLimiter {
    cool_down: Duration,
    state: Mutex<FetchCounts>,
    wakeup: Notify,
}

#[derive(Debug, Default)]
struct FetchCounts {
    /// How many fetches have begun, scheduled or on demand.
    begun: u64,
    /// The number of the last on-demand fetch, and when it was requested.
    last: Option<(u64, Instant)>,
}

impl RefetchLimiter {
    pub(super) fn new(cool_down: Duration) -> Self {
        Self {
            cool_down,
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

    /// Waits until there is a request for a fetch that has not begun yet.
    pub(super) async fn requested(&self) {
        loop {
            self.wakeup.notified().await;
            let state = lock(&self.state);
            if state.last.is_some_and(|(number, _)| number > state.begun) {
                return;
            }
        }
    }

    /// Counts a new fetch. Returns its number, and whether it is on demand.
    pub(super) fn begin(&self) -> (u64, bool) {
        let mut state = lock(&self.state);
        state.begun += 1;
        let number = state.begun;
        (number, state.last.is_some_and(|(last, _)| last == number))
    }
}
