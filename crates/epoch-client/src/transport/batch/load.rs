//! Tracks how busy a client is with one node. That decides whether the client batches its calls.

use std::sync::Mutex;
use std::time::Duration;

use epoch_proto::batch::UNANSWERED_MAX;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use crate::sync::lock;

/// A client counts as busy, and batches its calls, once it has made more than this many calls
/// without being idle. For a short command with only a few calls, opening a stream would not pay
/// off.
const SINGLE_CALLS: usize = 3;
/// After this time without a call, a client is idle and ends its stream.
pub(super) const IDLE_AFTER: Duration = Duration::from_millis(250);
/// How long calls are sent alone after a stream has answered none of its calls.
const SINGLY_FOR: Duration = Duration::from_secs(5);
/// The time within which a working node answers a full window of calls.
const BACKLOG_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct BatchLoad {
    /// A permit for each unanswered call. Further calls wait here, where they can still be dropped.
    pub(super) window: Semaphore,
    state: Mutex<LoadState>,
}

#[derive(Debug, Default)]
struct LoadState {
    last_call: Option<Instant>,
    /// Calls since the client was last idle.
    calls: usize,
    singly_until: Option<Instant>,
    /// When answers last arrived while the window was full.
    backlog_moved: Option<Instant>,
}

impl BatchLoad {
    pub(super) fn new() -> Self {
        Self {
            window: Semaphore::new(UNANSWERED_MAX),
            state: Mutex::default(),
        }
    }

    /// Waits for as long as the node keeps answering this client's backlog of calls. Retrying
    /// during that time would only enlarge the backlog.
    pub(super) async fn backlog_stands_still(&self) {
        let until = || Some(lock(&self.state).backlog_moved? + BACKLOG_WITHIN);
        while let Some(until) = until().filter(|until| *until > Instant::now()) {
            sleep_until(until).await;
        }
    }

    /// Counts a call, and returns whether to batch it.
    pub(super) fn is_busy(&self) -> bool {
        let mut state = lock(&self.state);
        let now = Instant::now();
        let last = state.last_call.replace(now);
        state.calls = match last.is_some_and(|last| now < last + IDLE_AFTER) {
            true => state.calls.saturating_add(1),
            false => 1,
        };
        state.calls > SINGLE_CALLS && state.singly_until < Some(now)
    }

    pub(super) fn answers_arrived(&self) {
        if self.window.available_permits() == 0 {
            lock(&self.state).backlog_moved = Some(Instant::now());
        }
    }

    pub(super) fn stream_was_useless(&self) {
        lock(&self.state).singly_until = Some(Instant::now() + SINGLY_FOR);
    }
}
