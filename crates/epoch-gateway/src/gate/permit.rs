//! The contract between the gate and a transport: when it may send, and what it must report.
//!
//! **Invariant:** a permit expires no later than the call's lease in the ledger. After that lease
//! the call is in doubt, and an operator may resolve it as not done and so admit a successor. A
//! gateway that woke from a pause and still sent the call would then write late.
//!
//! A pause between [`Permit::check`] and the write cannot be ruled out. That is why an expired
//! lease never closes a call by itself.

use std::time::Duration;

use epoch_core::{IntentId, Scope};
use epoch_guard::ledger::{CALL_LEASE_MS, Outcome};
use uuid::Uuid;

use crate::clock::uptime;

/// The right to send one call, until its first lease ends.
pub(crate) struct Permit {
    pub(crate) call: Uuid,
    /// The intent that the ledger has matched. The upstream's idempotency key is derived from it.
    pub(crate) intent: Option<(Scope, IntentId)>,
    /// Whether an earlier attempt at this call may have taken effect.
    pub(crate) is_repetition: bool,
    /// The expiry, on the boot clock.
    until: Duration,
}

impl Permit {
    /// Make it before the ledger operation that starts the lease, so that it expires first.
    pub(crate) fn new(call: Uuid, intent: Option<(Scope, IntentId)>) -> Self {
        let until = uptime() + Duration::from_millis(CALL_LEASE_MS);
        Self {
            call,
            intent,
            is_repetition: false,
            until,
        }
    }

    /// Call this last before the first byte is sent.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if uptime() >= self.until {
            let cause = "the gateway was held up before it could forward";
            return Err(Failure::NotSent(cause.into()));
        }
        Ok(())
    }
}

/// What a transport reports: the upstream's answer and the outcome that it shows, or a failure.
pub(crate) type Sent<A> = Result<(A, Outcome), Failure>;

/// Why there is no answer. Only the variant decides anything. The cause is for people: the caller
/// gets it, and the ledger stores that of a doubt.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The upstream has certainly not read the request. The call is closed as not done.
    #[error("{0}")]
    NotSent(String),
    /// The upstream may have acted. The call is in doubt. A transport that is unsure reports this.
    #[error("{0}")]
    Lost(String),
}
