//! The request ids that order a grant's record writes.
//!
//! An id is the time in microseconds, so processes that share a grant need not coordinate. If
//! another process has written with a higher id, the cluster refuses the write, and the client
//! sends it again with a new id.
//!
//! Invariant: a write gets a new id only if it has never taken effect under its old id. The refusal
//! shows that it will not do so later, either. So a write takes effect at most once.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Client;
use crate::error::{Error, ErrorKind};
use crate::session_state::grant::WriteTurn;
use crate::sync::lock;

const REQUEST_ID_MAX: u64 = (1 << 53) - 1;

impl Client {
    /// Waits for the `turn`, and then writes. A waiting write fails once no write of the grant has
    /// been answered for a whole deadline.
    pub(super) async fn write_in_order<T, F: Future<Output = Result<T, Error>>>(
        &self,
        turn: &WriteTurn,
        send: impl Fn(u64) -> F,
    ) -> Result<T, Error> {
        let free = turn.last_id.try_lock().ok();
        let must_wait = free.is_none();
        let has_begun = AtomicBool::new(false);
        let mut write = pin!(async {
            let mut last_id = match free {
                Some(last_id) => last_id,
                None => turn.last_id.lock().await,
            };
            has_begun.store(true, Ordering::Relaxed);
            let written = self.write_above(&mut last_id, send).await;
            if !written
                .as_ref()
                .is_err_and(|error| matches!(error.kind(), ErrorKind::Unavailable(_)))
            {
                *lock(&turn.answered_at) = Some(Instant::now());
            }
            written
        });
        if !must_wait {
            return write.await;
        }
        let deadline = self.transport().options.deadline;
        let mut since = Instant::now();
        loop {
            if let Ok(written) = timeout_at(since + deadline, &mut write).await {
                return written;
            }
            let Some(answered_at) = lock(&turn.answered_at).filter(|at| *at > since) else {
                let why = format!("no write of the grant was answered within {deadline:?}");
                let has_begun = has_begun.load(Ordering::Relaxed);
                return Err(Error::unavailable(None, why).with_outcome_unknown(has_begun));
            };
            since = answered_at;
        }
    }

    /// Calls `send` with a request id above `last_id`. If the cluster refuses because another write
    /// has used a higher id, this calls `send` again with a new id. It gives up at the deadline, if
    /// no higher id is left, or if an earlier try may have taken effect. The last id sent is left
    /// in `last_id`, even if the future is cancelled.
    async fn write_above<T, F: Future<Output = Result<T, Error>>>(
        &self,
        last_id: &mut u64,
        send: impl Fn(u64) -> F,
    ) -> Result<T, Error> {
        let begun = Instant::now();
        let mut lead = Duration::ZERO;
        loop {
            let tried_for = begun.elapsed();
            let lead_us = u64::try_from(lead.as_micros()).unwrap_or(u64::MAX);
            let id = self.write_time_us().max(last_id.saturating_add(1));
            *last_id = id.saturating_add(lead_us).min(REQUEST_ID_MAX);
            let error = match send(*last_id).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let Some(overtaken) = error.overtaken() else {
                return Err(error);
            };
            if error.outcome_unknown() && *last_id <= overtaken.forgotten {
                let why = "a try got no answer, and later writes of the grant have overtaken it";
                let error = Error::unavailable(error.reason(), why.to_owned());
                let next_step = "the outcome is unknown: read the record before you write again";
                return Err(error.with_outcome_unknown(true).with_next_step(next_step));
            }
            let deadline = self.transport().options.deadline;
            if overtaken.highest >= REQUEST_ID_MAX || begun.elapsed() >= deadline {
                let why = format!(
                    "nothing was written: other writes of the grant came first, up to request id {}",
                    overtaken.highest
                );
                let next_step = "let fewer processes write under this grant, or take a new one";
                return Err(Error::unavailable(error.reason(), why).with_next_step(next_step));
            }
            *last_id = overtaken.highest;
            // Choose ids further ahead of the clock with each try. Otherwise a busy writer that is
            // nearer to the leader would always win.
            lead = tried_for;
        }
    }

    /// Returns the current time in microseconds. Each call returns a higher value than the last,
    /// even if the clock steps back.
    fn write_time_us(&self) -> u64 {
        let now_us = self.transport().options.clock.wall_us();
        self.0.last_write_us.fetch_max(now_us, Ordering::Relaxed);
        self.0.last_write_us.fetch_add(1, Ordering::Relaxed)
    }
}
