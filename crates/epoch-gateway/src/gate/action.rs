//! What goes into the gate, and what comes out.

use std::time::Duration;

use epoch_core::Scope;
use epoch_guard::ledger::{Call, Matching};

use crate::addressee::Addressee;
use crate::effect::{Effect, EffectTable};
use crate::naming::{Block, Naming};

/// A write or a barrier, before anything is verified.
pub(crate) struct Action {
    pub(crate) target: Target<Scope>,
    pub(crate) credentials: Credentials,
    /// Whether the caller must prove that it has the holder's private key.
    pub(crate) demands_proof: bool,
    /// `None` for a barrier.
    pub(crate) call: Option<Call>,
    pub(crate) naming: Naming,
    /// Which earlier calls this one can be a retry of.
    pub(crate) matching: Matching,
    /// How to interpret the upstream's answers.
    pub(crate) effects: EffectTable,
    /// How long the upstream deduplicates calls by idempotency key. `None` if it does not.
    pub(crate) idempotent_for: Option<Duration>,
    /// How long the action may wait for open calls.
    pub(crate) wait: Duration,
    /// How long the upstream has to answer.
    pub(crate) timeout: Duration,
}

impl Action {
    /// Creates a barrier for the certificate's own scope. A certificate may always raise that
    /// scope's fence.
    pub(crate) fn barrier(credentials: Credentials, wait: Duration) -> Self {
        Self {
            target: Target::Under(String::new()),
            credentials,
            demands_proof: false,
            call: None,
            naming: Naming::Declared,
            matching: Matching::default(),
            effects: EffectTable::default(),
            idempotent_for: None,
            wait,
            timeout: Duration::ZERO,
        }
    }
}

/// Which scope an action needs.
pub(crate) enum Target<S> {
    /// The scope that the rule builds from the request. The certificate must be for it.
    Exactly(S),
    /// The certificate's own scope, if it has this prefix. This is the setting `scope_prefix`: the
    /// one exception to the rule that a write's scope never comes from its certificate.
    Under(String),
}

/// The credentials that a caller presents. This type has no `Debug`, so that no log can show it.
#[derive(Default)]
pub(crate) struct Credentials {
    pub(crate) certificate: Option<String>,
    pub(crate) proof: Option<Proof>,
    /// The revision that the scope must have. A client that knows it has lost its grant sends a
    /// revision that no scope can reach.
    pub(crate) expected_revision: Option<String>,
    pub(crate) addressee: Addressee,
    pub(crate) block: Block,
}

/// A proof of possession, and the request that it must be for.
pub(crate) struct Proof {
    pub(crate) text: String,
    pub(crate) method: String,
    pub(crate) url: String,
}

/// An action that was not refused.
pub(crate) enum Passed<A> {
    /// The call was sent, and the upstream has answered.
    Answered {
        answer: A,
        /// The scope's revision. `None` if the ledger has not stored this outcome.
        revision: Option<u64>,
        effect: Effect,
    },
    /// Nothing was sent. `outcome` is the stored answer of an earlier call.
    Replay {
        outcome: Vec<u8>,
        revision: u64,
        kind: Replay,
    },
    /// A barrier's receipt.
    Barrier(serde_json::Value),
}

impl<A> Passed<A> {
    /// The effect of the call, or of the earlier call whose answer is replayed.
    pub(crate) fn effect(&self) -> Effect {
        match self {
            Self::Answered { effect, .. } => *effect,
            Self::Replay {
                kind: Replay::Done, ..
            } => Effect::Done,
            Self::Replay {
                kind: Replay::Failure,
                ..
            } => Effect::Failed,
            Self::Barrier(_) => Effect::NotDone,
        }
    }
}

/// Why a call gets a stored answer.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Replay {
    /// The call's intent is already done.
    Done,
    /// An equal request with the same intent has failed, but may have had an effect.
    Failure,
}
