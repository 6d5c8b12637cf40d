//! What goes into the gate, and what comes out.

use std::time::Duration;

use epoch_core::{IntentId, Scope};
use epoch_guard::ledger::{CALL_LEASE_MS, Call, Matching, Outcome};
use uuid::Uuid;

use crate::addressee::Addressee;
use crate::clock::uptime;

/// A write or a barrier, before anything is verified.
pub(crate) struct Action {
    pub(crate) target: Target<Scope>,
    pub(crate) credentials: Credentials,
    pub(crate) demands_proof: bool,
    /// `None` for a barrier.
    pub(crate) call: Option<Call>,
    pub(crate) matching: Matching,
    /// How long the upstream acts only once for each idempotency key, if it does.
    pub(crate) idempotent_for: Option<Duration>,
    /// How long open calls may hold it up.
    pub(crate) wait: Duration,
    /// How long the upstream has to answer.
    pub(crate) timeout: Duration,
}

impl Action {
    /// A certificate may always raise the fence of its own scope.
    pub(crate) fn barrier(credentials: Credentials, wait: Duration) -> Self {
        Self {
            target: Target::Under(String::new()),
            credentials,
            demands_proof: false,
            call: None,
            matching: Matching::default(),
            idempotent_for: None,
            wait,
            timeout: Duration::ZERO,
        }
    }
}

/// Which scope an action needs.
pub(crate) enum Target<S> {
    Exactly(S),
    /// The certificate's, if it has this prefix.
    Under(String),
}

/// What a caller presents. It has no `Debug`, so that no log can show it.
#[derive(Default)]
pub(crate) struct Credentials {
    pub(crate) certificate: Option<String>,
    pub(crate) proof: Option<Proof>,
    /// A client that knows of its loss sends one that no scope reaches.
    pub(crate) expected_revision: Option<String>,
    pub(crate) addressee: Addressee,
}

/// A proof of possession, and the request that it must be for.
pub(crate) struct Proof {
    pub(crate) text: String,
    pub(crate) method: String,
    pub(crate) url: String,
}

/// The right to send one call, until its first lease ends.
pub(crate) struct Permit {
    pub(crate) call: Uuid,
    pub(crate) intent: Option<(Scope, IntentId)>,
    /// Whether an earlier attempt at this call may have taken effect.
    pub(crate) is_repetition: bool,
    until: Duration,
}

impl Permit {
    /// Make it before the call begins, so that it ends before the lease does.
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
        let late = || Failure::NotSent("the gateway was held up before it could forward".into());
        (uptime() < self.until).then_some(()).ok_or_else(late)
    }
}

/// The upstream's answer, and what it means.
pub(crate) type Sent<A> = Result<(A, Outcome), Failure>;

/// Why there is no answer.
#[derive(Debug)]
pub(crate) enum Failure {
    /// No byte has left the gateway.
    NotSent(String),
    /// The upstream may have acted.
    Lost(String),
}

impl Failure {
    pub(crate) fn cause(self) -> String {
        let (Self::NotSent(cause) | Self::Lost(cause)) = self;
        cause
    }
}

/// An action that was not refused.
pub(crate) enum Passed<A> {
    Answered {
        answer: A,
        revision: Option<u64>,
    },
    Replay {
        outcome: Vec<u8>,
        revision: u64,
    },
    /// A barrier's receipt.
    Barrier(serde_json::Value),
}
