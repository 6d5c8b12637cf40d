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
use epoch_guard::ledger::CALL_LEASE_MS;
use uuid::Uuid;

use crate::clock::uptime;
use crate::effect::Effect;

/// The right to send one call. It expires when the call's first lease in the ledger ends.
pub(crate) struct Permit {
    pub(crate) call: Uuid,
    /// The intent that the ledger has matched. The upstream's idempotency key is derived from it.
    pub(crate) intent: Option<(Scope, IntentId)>,
    /// The intent's round: how many times it has failed or been reopened. Each round has a
    /// different idempotency key.
    pub(crate) round: u64,
    /// Whether the ledger has stored the call in format 4. If so, the call must keep the
    /// idempotency key that gateways chose then.
    pub(crate) is_of_format_4: bool,
    /// Whether an earlier try of this call may have taken effect.
    pub(crate) is_repetition: bool,
    /// The expiry, on the boot clock.
    until: Duration,
}

impl Permit {
    /// Creates a permit. Call this before the ledger operation that starts the lease, so that the
    /// permit expires first.
    pub(crate) fn new(call: Uuid) -> Self {
        let until = uptime() + Duration::from_millis(CALL_LEASE_MS);
        Self {
            call,
            intent: None,
            round: 0,
            is_of_format_4: false,
            is_repetition: false,
            until,
        }
    }

    /// Returns a new permit for the same call and the same idempotency key.
    pub(crate) fn again(&self) -> Self {
        Self {
            intent: self.intent.clone(),
            round: self.round,
            is_of_format_4: self.is_of_format_4,
            ..Self::new(self.call)
        }
    }

    /// Fails if the permit has expired. Call this immediately before the first byte is sent.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if uptime() >= self.until {
            let cause = "the gateway was held up before it could forward";
            return Err(Failure::NotSent(cause.into()));
        }
        Ok(())
    }
}

/// What a transport reports: either the upstream's answer with the [`Ending`] to store for it, or a
/// failure.
pub(crate) type Sent<A> = Result<(A, Ending), Failure>;

/// What the ledger stores about a call: its [`Effect`], and also its answer if the answer can be
/// replayed.
#[derive(Debug, Clone)]
pub(crate) enum Ending {
    Done(Vec<u8>),
    Failed(Vec<u8>),
    /// The call is not done, but the upstream may have stored the error under the idempotency key.
    /// So the intent starts a new round, and its next call gets a new key.
    Rejected,
    NotDone,
    /// The call is in doubt, for this cause.
    InDoubt(String),
}

impl Ending {
    pub(crate) fn effect(&self) -> Effect {
        match self {
            Self::Done(_) => Effect::Done,
            Self::Failed(_) => Effect::Failed,
            Self::Rejected | Self::NotDone => Effect::NotDone,
            Self::InDoubt(_) => Effect::InDoubt,
        }
    }
}

/// Why there is no answer. Only the variant decides anything. The cause is for people: the caller
/// gets it, and the ledger stores it if the call is in doubt.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The upstream has certainly not read the request. The call is closed as not done.
    #[error("{0}")]
    NotSent(String),
    /// The upstream may have acted. The call is in doubt. A transport that is unsure reports this.
    #[error("{0}")]
    Lost(String),
}
