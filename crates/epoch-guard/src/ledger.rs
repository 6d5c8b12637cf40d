//! A ledger of effects, for writes that cannot share a transaction with their fence.
//!
//! Such a write takes two commits. `begin` decides, raises the fence and records the call as in
//! flight. The call's *owner*, such as a gateway, then performs it, and `finish` stores the outcome
//! as an ordinary intent.
//!
//! **Invariant:** while a call is open, no write or barrier of a higher epoch passes in its scope.
//! The fence alone stops only calls that have not begun. One that is already on its way could take
//! effect after the successor has read or written.
//!
//! | State | Open | Reached by | A retry of its intent |
//! | --- | --- | --- | --- |
//! | in flight | yes | `begin`, and kept by renewals | is blocked |
//! | in doubt | yes | the owner's report, or [`CALL_LEASE_MS`] without a renewal | is blocked, but see [`Resend`] |
//! | done | no | the owner's report, or a [`Resolution`] | gets a replay |
//! | failed | no | the owner's report that it has [`Failed`] | is a new call, but see [`Matching::replays_failures`] |
//! | not done | no | the owner's report, or a [`Resolution`] | is a new call |
//!
//! Time only moves a call between the two open states, so the order of writes depends on no clock.
//! An open call is never pruned. Only a done call uses its intent up, until someone [reopens](Reopen) it.
//!
//! These are the types that [`SqliteLedger`](crate::sqlite::SqliteLedger) and the PostgreSQL guard
//! share.

use std::sync::Arc;

use epoch_core::{Certificate, IntentId, PayloadDigest, Reason, Scope, UsedProof};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use crate::sqlite::{OUTCOME_BYTES_MAX, RefusalRecord};

/// A call is in doubt this many milliseconds after its begin or last renewal. Its owner must not
/// send it after that, because someone may have resolved it.
pub const CALL_LEASE_MS: u64 = 5_000;

/// A request to the ledger, to begin a write or raise a barrier. It is unrelated to an entry of the
/// Raft log.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "the token is a credential")]
pub struct Entry {
    /// The resource's scope.
    pub scope: Scope,
    /// The caller's certificate, as it came.
    pub token: Arc<str>,
    /// The same, verified.
    pub certificate: Arc<Certificate>,
    /// The challenge of [`Begun::Unconfirmed`], once the grant is known to be held.
    pub confirmed: Option<String>,
    /// `None` for a barrier.
    pub call: Option<Call>,
}

/// One attempt at an effect.
#[derive(Debug, Clone)]
pub struct Call {
    /// The owner chooses it, so that it can finish a call whose `begin` gave no answer.
    pub id: Uuid,
    /// Without one, the outcome is not stored.
    pub intent: Option<IntentId>,
    /// The digest of the request.
    pub payload: PayloadDigest,
    /// How many calls must be done in the scope.
    pub expected_revision: Option<u64>,
    /// A proof of possession, which no other call may use.
    pub proof: Option<UsedProof>,
    /// What an operator needs to look the call up, such as `POST /mail`.
    pub summary: String,
    /// How to find out whether it took effect. The ledger does not read it.
    pub check: Option<String>,
}

/// Which earlier call a call can be a retry of. By default, any with its intent id and payload.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Matching {
    /// The digest of where the call goes, and on whose behalf. An intent that was stored with
    /// another one is not replayed. One that was stored without any is.
    pub addressee: Option<PayloadDigest>,
    /// Whether the intent id was derived from the payload alone. An equal call is then a retry only
    /// until another write, and a new *occurrence* of the intent after that.
    pub is_guessed: bool,
    /// The caller's own id for a guessed intent. A grant that repeats it makes a retry.
    pub caller_key: Option<IntentId>,
    /// The digest of the request's headers, if the intent id was chosen without regard to them. The
    /// first headers that come with an id keep it. A call with others gets an id of its own.
    pub headers: Option<PayloadDigest>,
    /// Whether the call gets the stored answer of an equal one that has failed, and may have acted.
    /// Otherwise it is admitted. [`Matched::is_failure`] marks such a replay.
    pub replays_failures: bool,
}

/// So many bytes of a stored digest stand for the request, whoever it went to.
pub(crate) const REQUEST_BYTES: usize = 16;

impl Matching {
    /// The digest that the ledger stores. It begins as the request's own, so that a call in doubt
    /// also blocks its repetition under a renewed token.
    #[must_use]
    pub fn stored_digest(&self, request: PayloadDigest) -> PayloadDigest {
        let Some(addressee) = self.addressee else {
            return request;
        };
        let mut digest = PayloadDigest::of([request.0, addressee.0].as_flattened());
        digest.0[..REQUEST_BYTES].copy_from_slice(&request.0[..REQUEST_BYTES]);
        digest
    }

    /// The first occurrence of a guessed intent has its id. Later ones have `STEM#NUMBER`, because
    /// the id may leave no room for a number.
    pub(crate) fn stem(&self, call: &Call) -> Option<String> {
        let intent = call.intent.as_ref().filter(|_| self.is_guessed)?;
        Some(stem_of(intent.as_str()))
    }

    /// The call as it is recorded if other [`headers`](Self::headers) have its intent id.
    pub(crate) fn variant(&self, call: &Call) -> Option<Call> {
        let stem = stem_of(call.intent.as_ref()?.as_str());
        let id = format!("{stem}~{}", short_hex(self.headers?));
        Some(Call {
            intent: Some(IntentId::parse(&id).ok()?),
            ..call.clone()
        })
    }
}

fn stem_of(intent: &str) -> String {
    short_hex(PayloadDigest::of(intent.as_bytes()))
}

fn short_hex(digest: PayloadDigest) -> String {
    digest.0.map(|byte| format!("{byte:02x}"))[..16].concat()
}

/// A decision, and the intent id that it is about.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Matched {
    /// The decision.
    pub begun: Begun,
    /// The call's own, or that of its occurrence if it is guessed.
    pub intent: Option<IntentId>,
    /// How often the intent has failed or was reopened. It does not change while a call of the
    /// intent is open. An upstream that stores its answers by key needs a new key in each round.
    pub round: u64,
    /// Whether the replay is that of a failed call. Its outcome is empty for another addressee.
    pub is_failure: bool,
    /// If the intent is refused as reused, the outcome of the call that has used it.
    pub first_outcome: Option<Vec<u8>>,
}

impl From<Begun> for Matched {
    fn from(begun: Begun) -> Self {
        Self {
            begun,
            intent: None,
            round: 0,
            is_failure: false,
            first_outcome: None,
        }
    }
}

/// A request to send an open call again, to an upstream that acts only once for each key.
#[derive(Debug, Clone)]
pub struct Resend {
    /// The open call.
    pub call: Uuid,
    /// Its owner repeats `call`. Anyone else gives a new id, and takes the call over if it is in
    /// doubt. That voids the old owner's reports: its "not sent" would be false by then.
    pub new_id: Uuid,
    /// To take the call over, it must have this intent id.
    pub intent: Option<IntentId>,
    /// It must have this [stored digest](Matching::stored_digest).
    pub payload: PayloadDigest,
    /// It must have this [`Call::check`], by which its owner has marked how it was sent.
    pub check: String,
    /// It must have begun within so many milliseconds.
    pub within_ms: u64,
}

/// The ledger's decision.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Begun {
    /// The call is in flight. Perform it once, then finish it.
    InFlight,
    /// The intent took effect before.
    Replay {
        /// Empty if none was stored.
        #[serde(skip)]
        outcome: Vec<u8>,
        /// The scope's revision after it.
        revision: u64,
    },
    /// The barrier stands, and no call of a lower epoch is open.
    Barrier {
        /// False if the fence was there already.
        raised: bool,
        /// The scope's revision.
        revision: u64,
    },
    /// An open call is in the way. The fence is at the entry's epoch.
    Blocked {
        /// The open call.
        call: Uuid,
        /// Otherwise it is in flight.
        in_doubt: bool,
        /// Whether it is this grant's own, earlier attempt at the same action.
        is_repeat: bool,
        /// Whether the entry has raised the fence.
        raised: bool,
    },
    /// The ledger may have lost the fence of this grant's successor. Ask the cluster whether the
    /// grant is still held, and begin again with [`Entry::confirmed`].
    Unconfirmed {
        /// Changes whenever the ledger may have lost fences.
        challenge: String,
        /// Whether the certificate is from after that event, if the clocks agree.
        is_recent: bool,
    },
    /// Refused. The caller records that.
    Refused {
        /// The stable reason.
        #[serde(deserialize_with = "crate::postgres::deserialize_reason")]
        reason: Reason,
        /// A message for people.
        message: String,
        /// Whether a superseded call had taken effect before.
        #[serde(default)]
        intent_recorded: bool,
    },
}

/// What became of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It took effect. Replays get these bytes, or none if they exceed [`OUTCOME_BYTES_MAX`].
    Done(Vec<u8>),
    /// It did not take effect, and never will.
    NotDone,
    /// Unknown, for this cause.
    InDoubt(String),
}

/// The end of a call: its owner's report, or the resolution of a doubt.
#[derive(Debug, Clone)]
pub struct Finish {
    /// The call.
    pub call: Uuid,
    /// What became of it.
    pub outcome: Outcome,
    /// `None` for the owner's report.
    pub resolution: Option<Resolution>,
}

/// The owner's report that a call was answered with an error. That ends the call and its intent's
/// [round](Matched::round), and raises no revision.
#[derive(Debug, Clone)]
pub struct Failed {
    /// The call.
    pub call: Uuid,
    /// The answer, for replays. `None` if it proves that the call had no effect.
    pub outcome: Option<Vec<u8>>,
}

/// A request to record a done intent as failed, because its stored outcome is an error.
#[derive(Debug, Clone)]
pub struct StoredError {
    /// The resource's scope.
    pub scope: Scope,
    /// The intent id.
    pub intent: IntentId,
    /// Nothing changes unless the intent still has this outcome.
    pub outcome: Vec<u8>,
    /// False if the error proves that the call had no effect.
    pub may_have_acted: bool,
}

/// A request to forget how an intent has ended, so that its next call is admitted.
#[derive(Debug, Clone)]
pub struct Reopen {
    /// The resource's scope.
    pub scope: Scope,
    /// The intent id.
    pub intent: IntentId,
    /// The id under which the ledger lists this among the resolved calls.
    pub id: Uuid,
    /// Who asks for it, and why.
    pub resolution: Resolution,
}

/// The answer to a [`Reopen`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reopened {
    /// The intent's next call is admitted.
    Now,
    /// Nothing has changed: the intent is not done, has not failed, and had no doubt.
    NotFound,
    /// Nothing has changed: a call of the intent is open.
    StillOpen,
}

/// What has become of an intent's earlier calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct IntentPast {
    /// As [`Matched::round`].
    pub round: u64,
    /// Whether one may have had an effect: it has failed, or was reopened. A failed call of another
    /// intent counts if its [check](Call::check) begins with the text that was asked for.
    pub may_have_acted: bool,
    /// Whether one is done or open.
    pub is_used: bool,
}

/// An intent whose calls can be replayed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EndedIntent {
    /// The intent id.
    pub intent: String,
    /// `done` or `failed`.
    pub state: String,
    /// When its last call ended, in milliseconds since 1970.
    pub at_ms: u64,
}

/// Who has ended a doubt or reopened an intent, and why. It is kept until its scope is forgotten.
#[derive(Debug, Clone)]
pub struct Resolution {
    /// An operator, or a check.
    pub by: String,
    /// The evidence, as free text. It is unrelated to the history's signed notes.
    pub note: String,
}

/// A finish that has changed the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Finished {
    /// The scope's revision.
    pub revision: u64,
    /// The call took effect, although it had been resolved as not done.
    pub corrected: bool,
}

/// A call that is open, or whose doubt was resolved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CallRecord {
    /// As [`Call::id`].
    pub id: Uuid,
    /// The resource's scope.
    pub scope: String,
    /// `in_flight`, `in_doubt`, `done` or `not_done`.
    pub state: String,
    /// The certificate's epoch.
    pub epoch: u64,
    /// The certificate's holder.
    pub holder: String,
    /// The intent id.
    pub intent: Option<String>,
    /// As [`Call::summary`].
    pub summary: String,
    /// As [`Call::check`].
    #[serde(skip_serializing)]
    pub check_request: Option<String>,
    /// In milliseconds since 1970.
    pub begun_at_ms: u64,
    /// How long it has been in doubt, by the ledger's clock.
    #[serde(skip_serializing)]
    pub doubted_ms: u64,
    /// Why its owner is in doubt. `None` if the owner has only fallen silent.
    pub cause: Option<String>,
    /// As [`Resolution::by`].
    pub resolved_by: Option<String>,
    /// In milliseconds since 1970.
    pub resolved_at_ms: Option<u64>,
    /// As [`Resolution::note`].
    pub note: Option<String>,
}
