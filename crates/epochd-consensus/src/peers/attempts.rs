//! Records whether one channel to a peer can connect.
//!
//! A firewall, a dead name server or a lack of file descriptors can block new connections while old
//! ones work. `network.rs` uses these records to move traffic to a connection that is still open.
//!
//! Invariant: a channel gets only a recent result. An old error would fail a call to a peer that is
//! back, and the peer may have closed an old connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::clock;
use crate::timing::{ATTEMPT_COUNTS_FOR, CONNECT_HANGS_AFTER};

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
        self.0.lock()
    }

    /// Connects for a channel, and records how it goes.
    ///
    /// A channel stops polling this once its calls are cancelled, and goes on at the next call,
    /// which may be hours later. So an attempt runs in a task of its own, and an old result is not
    /// used. Until its result is taken, it counts as running: the traffic then takes a detour, and
    /// `reconnect` finishes it.
    ///
    /// # Errors
    /// That of `connect`.
    pub async fn run<T, F>(self, connect: impl Fn() -> F) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        loop {
            self.on_begun();
            let attempt = connect();
            let attempt = tokio::spawn(async {
                let result = attempt.await;
                (result, Instant::now())
            });
            let (result, ended) = attempt.await?;
            if ended.elapsed() <= ATTEMPT_COUNTS_FOR {
                self.on_ended(result.is_ok());
                return result;
            }
        }
    }

    fn on_begun(&self) {
        let mut outcomes = self.outcomes();
        let now = clock::boot();
        outcomes.has_failed = outcomes.is_failing(now);
        outcomes.begun = Some(now);
        outcomes.is_running = true;
    }

    fn on_ended(&self, is_open: bool) {
        let mut outcomes = self.outcomes();
        outcomes.is_running = false;
        outcomes.has_failed = !is_open;
        if is_open {
            outcomes.opened = Some(clock::boot());
        }
    }

    /// Whether this channel cannot connect, while `other` has a connection from before its last
    /// attempt. If `other` has connected since, this channel probably can too.
    pub(crate) fn fails_while_connected(&self, other: &Self) -> bool {
        let own = *self.outcomes();
        if !own.has_failed && !own.is_running {
            return false;
        }
        let other = *other.outcomes();
        let now = clock::boot();
        let is_older = other.opened.is_some() && other.opened < own.begun;
        own.is_failing(now) && is_older && !other.has_failed && !other.is_running
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::test_node::ms;

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_attempt_counts_as_running_and_the_next_call_gets_a_new_one() {
        for first in [Ok(1), Err(io::ErrorKind::TimedOut)] {
            let results = Mutex::new(vec![Ok(2), first]);
            let attempts = Attempts::default();
            let mut connecting = pin!(attempts.clone().run(|| {
                let result = results.lock().pop().unwrap();
                async move {
                    sleep(ms(100)).await;
                    Ok(result?)
                }
            }));
            assert!(timeout(ms(50), &mut connecting).await.is_err());
            sleep(ATTEMPT_COUNTS_FOR * 2).await;
            assert!(attempts.outcomes().is_running);
            assert_eq!(connecting.await.unwrap(), 2);
            assert!(!attempts.outcomes().is_running);
        }
    }
}
