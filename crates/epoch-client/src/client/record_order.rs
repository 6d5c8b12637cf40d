//! The request ids that order a grant's record writes.
//!
//! An id is the time in microseconds, so processes that share a grant need not know of each other. If
//! one has written with a higher id, the cluster refuses the write, and it is sent again with a new id.
//!
//! Invariant: a write gets a new id only if its old one has never taken effect. The refusal shows that
//! the old one never will. So a write takes effect once at most.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::Client;
use crate::error::Error;

const REQUEST_ID_MAX: u64 = (1 << 53) - 1;

impl Client {
    /// Calls `send` with an id above `last_id`, until no other write has overtaken it. Leaves the last
    /// id that it has sent in `last_id`, also if it is cancelled.
    pub(super) async fn write_in_order<T, F: Future<Output = Result<T, Error>>>(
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
                let why =
                    "an attempt got no answer, and later writes of the grant have overtaken it";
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
            // Without a growing lead, a busy writer that is nearer to the leader would always win.
            lead = tried_for;
        }
    }

    /// The time, but higher with each call, also if the clock steps back.
    fn write_time_us(&self) -> u64 {
        let now_us = self.transport().options.clock.wall_us();
        self.0.last_write_us.fetch_max(now_us, Ordering::Relaxed);
        self.0.last_write_us.fetch_add(1, Ordering::Relaxed)
    }
}
