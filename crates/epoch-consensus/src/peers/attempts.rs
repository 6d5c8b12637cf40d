//! Whether one kind of connection to a peer can be opened.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::clock;
use crate::timing::CONNECT_HANGS_AFTER;

/// The attempts to connect of one channel.
#[derive(Debug, Clone, Default)]
pub struct Attempts(Arc<Mutex<Outcomes>>);

#[derive(Debug, Clone, Copy, Default)]
struct Outcomes {
    /// When the last attempt began.
    begun: Option<Duration>,
    is_running: bool,
    /// Whether one has failed or hung since the last success.
    has_failed: bool,
    /// When the last one succeeded.
    opened: Option<Duration>,
}

impl Outcomes {
    fn is_failing(self, now: Duration) -> bool {
        let hangs = self
            .begun
            .is_some_and(|begun| now >= begun + CONNECT_HANGS_AFTER);
        self.has_failed || self.is_running && hangs
    }
}

impl Attempts {
    fn outcomes(&self) -> MutexGuard<'_, Outcomes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs one attempt, and records how it goes.
    pub async fn run<T, E>(self, connecting: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        {
            let (mut outcomes, now) = (self.outcomes(), clock::boot());
            outcomes.has_failed = outcomes.is_failing(now);
            (outcomes.begun, outcomes.is_running) = (Some(now), true);
        }
        let result = connecting.await;
        let mut outcomes = self.outcomes();
        (outcomes.is_running, outcomes.has_failed) = (false, result.is_err());
        outcomes.opened = result.is_ok().then(clock::boot).or(outcomes.opened);
        result
    }

    /// Whether this channel cannot connect, while `other` has a connection from before that.
    pub(crate) fn fails_beside(&self, other: &Self) -> bool {
        let own = *self.outcomes();
        if !own.has_failed && !own.is_running {
            return false;
        }
        let (other, now) = (*other.outcomes(), clock::boot());
        let is_older = other.opened.is_some() && other.opened < own.begun;
        own.is_failing(now) && is_older && !other.has_failed && !other.is_running
    }
}
