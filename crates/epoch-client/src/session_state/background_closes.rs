//! The Close calls that a client makes in the background, for dropped sessions and for abandoned
//! Open calls. The last keepalive of a dropped step takes the place of its close.
//!
//! Invariant: waiting for these closes succeeds only if none has failed within its session's TTL. A
//! session whose close has failed may still hold a scope.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error::Error;
use crate::sync::{lock, spawn_cleanup};

#[derive(Debug, Default)]
pub(crate) struct BackgroundCloses {
    /// One token for each close, oldest first. It is cancelled when the close ends.
    ends: Mutex<VecDeque<CancellationToken>>,
    /// The failed Close call whose session expires last, if any Close call has failed.
    failed: Arc<Mutex<Option<FailedClose>>>,
}

#[derive(Debug)]
struct FailedClose {
    error: Error,
    at: Instant,
    ttl: Duration,
}

impl FailedClose {
    fn ttl_left(&self) -> Duration {
        self.ttl.saturating_sub(self.at.elapsed())
    }
}

impl BackgroundCloses {
    /// Closes a session in the background, given the session's TTL. The returned token is cancelled
    /// when the close ends.
    pub(crate) fn spawn<T>(
        &self,
        ttl_ms: u64,
        close: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> CancellationToken {
        let end = CancellationToken::new();
        {
            let mut ends = lock(&self.ends);
            // Remove the tokens of finished Close calls from the front. Every call has a deadline,
            // so this keeps the queue bounded.
            while ends.front().is_some_and(CancellationToken::is_cancelled) {
                ends.pop_front();
            }
            ends.push_back(end.clone());
        }
        let running = end.clone().drop_guard();
        let failed = Arc::clone(&self.failed);
        let ttl = Duration::from_millis(ttl_ms);
        spawn_cleanup("a session was not closed; it expires", async move {
            let _running = running;
            close.await.inspect_err(|error| {
                let mut failed = lock(&failed);
                if failed.as_ref().is_none_or(|other| other.ttl_left() < ttl) {
                    *failed = Some(FailedClose {
                        error: error.clone(),
                        at: Instant::now(),
                        ttl,
                    });
                }
            })
        });
        end
    }

    /// Waits for the closes that have begun.
    pub(crate) async fn finished(&self) -> Result<(), Error> {
        let ends = lock(&self.ends).clone();
        for end in ends {
            end.cancelled().await;
        }
        match &*lock(&self.failed) {
            Some(failed) if !failed.ttl_left().is_zero() => Err(failed.error.clone()),
            Some(_) | None => Ok(()),
        }
    }
}
