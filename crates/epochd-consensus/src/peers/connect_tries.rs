//! Records whether one channel to a peer can connect.
//!
//! A firewall, a dead name server or a lack of file descriptors can block new connections while old
//! ones work. `network.rs` uses these records to move traffic to a connection that is still open.
//!
//! Invariant: a channel is given the result of a connection attempt only while that result is recent.
//! An old error would fail a call to a peer that is back, and the peer may have closed an old
//! connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::clock;
use crate::timing::{CONNECT_HANGS_AFTER, CONNECT_TRY_COUNTS_FOR};

/// The record of one channel's attempts to connect.
#[derive(Debug, Clone, Default)]
pub struct ConnectTries(Arc<Mutex<Outcomes>>);

#[derive(Debug, Clone, Copy, Default)]
struct Outcomes {
    /// When the last try began.
    begun: Option<Duration>,
    is_running: bool,
    /// Whether a try has failed or hung since the last success.
    has_failed: bool,
    /// When a try last succeeded.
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

impl ConnectTries {
    fn outcomes(&self) -> MutexGuard<'_, Outcomes> {
        self.0.lock()
    }

    /// Connects on behalf of a channel, and records the result.
    ///
    /// A channel stops polling this future once its calls are cancelled, and resumes at the next call,
    /// which may be hours later. So each try runs in its own task, and an old result is discarded. A
    /// try counts as running until the channel takes its result. Meanwhile the channel's traffic uses
    /// another connection to the peer, and `reconnect` polls the channel to finish the try.
    ///
    /// # Errors
    /// Returns the error of `connect`.
    pub async fn run<T, F>(self, connect: impl Fn() -> F) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        loop {
            self.on_begun();
            let connecting = connect();
            let connecting = tokio::spawn(async {
                let result = connecting.await;
                (result, Instant::now())
            });
            let (result, ended) = connecting.await?;
            if ended.elapsed() <= CONNECT_TRY_COUNTS_FOR {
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

    /// Whether this channel cannot connect, while `other` has a connection that was opened before
    /// this channel's last try. If `other` has connected since, this channel probably can too.
    pub(crate) fn fails_while_connected(&self, other: &Self) -> bool {
        let own = *self.outcomes();
        if !own.has_failed && !own.is_running {
            return false;
        }
        let other = *other.outcomes();
        let now = clock::boot();
        let was_open = other.opened.is_some() && other.opened < own.begun;
        own.is_failing(now) && was_open && !other.has_failed && !other.is_running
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
            let tries = ConnectTries::default();
            let mut connecting = pin!(tries.clone().run(|| {
                let result = results.lock().pop().unwrap();
                async move {
                    sleep(ms(100)).await;
                    Ok(result?)
                }
            }));
            assert!(timeout(ms(50), &mut connecting).await.is_err());
            sleep(CONNECT_TRY_COUNTS_FOR * 2).await;
            assert!(tries.outcomes().is_running);
            assert_eq!(connecting.await.unwrap(), 2);
            assert!(!tries.outcomes().is_running);
        }
    }
}
