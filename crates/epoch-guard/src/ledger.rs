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
//! An open call is never pruned. An intent counts as used only once a call of it is done, and stays
//! used until someone [reopens](Reopen) it.
//!
//! These are the types that [`SqliteLedger`](crate::sqlite::SqliteLedger) and the PostgreSQL guard
//! share.

use std::sync::Arc;

use epoch_core::{Certificate, IntentId, PayloadDigest, Reason, Scope, UsedProof};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use crate::sqlite_format::{OUTCOME_BYTES_MAX, RefusalRecord};

/// A call counts as in doubt once this many milliseconds have passed since it began or was last
/// renewed. Its owner must not send the call after that time, because someone may have resolved the
/// doubt.
pub const CALL_LEASE_MS: u64 = 5_000;

/// A request to the ledger, to begin a write or raise a barrier. It is unrelated to an entry of the
/// Raft log.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "the token is a credential")]
pub struct Entry {
    /// The resource's scope.
    pub scope: Scope,
    /// The caller's certificate, as it was received.
    pub token: Arc<str>,
    /// The verified form of `token`.
    pub certificate: Arc<Certificate>,
    /// The challenge from an earlier [`Begun::Unconfirmed`]. Set it only after the cluster has
    /// confirmed that the grant is still held.
    pub confirmed: Option<String>,
    /// The write's call, or `None` for a barrier.
    pub call: Option<Call>,
}

/// One try at performing an effect.
#[derive(Debug, Clone)]
pub struct Call {
    /// The call's id. The owner chooses it, so that the owner can finish a call whose `begin` gave
    /// no answer.
    pub id: Uuid,
    /// The intent id. Without one, the outcome is not stored.
    pub intent: Option<IntentId>,
    /// The digest of the request.
    pub payload: PayloadDigest,
    /// The revision that the scope must have. A scope's revision is the number of its calls that
    /// are done.
    pub expected_revision: Option<u64>,
    /// A proof of possession, which no other call may use.
    pub proof: Option<UsedProof>,
    /// What an operator needs to look the call up, such as `POST /mail`.
    pub summary: String,
    /// How to find out whether the call took effect. The ledger does not interpret this text.
    pub check: Option<String>,
}

/// The rule for when a call counts as a retry of an earlier call. By default, it does if both have
/// the same intent id and payload.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Matching {
    /// The digest of the call's addressee: where the call goes, and on whose behalf. If an intent
    /// was stored with a different addressee, it is not replayed. If it was stored without an
    /// addressee, it is replayed.
    pub addressee: Option<PayloadDigest>,
    /// Applies if an identical earlier call has failed, but may have had an effect. If true, this
    /// call gets the stored answer of that call, and [`Matched::is_failure`] marks the replay. If
    /// false, this call is admitted again.
    pub replays_failures: bool,
}

/// How many leading bytes of a stored digest identify the request, regardless of its addressee.
pub(crate) const REQUEST_BYTES: usize = 16;

impl Matching {
    /// Computes the digest that the ledger stores. It begins with the first bytes of `request`,
    /// which do not depend on the addressee. So a call in doubt blocks the same request even if
    /// that is sent again with a renewed token.
    #[must_use]
    pub fn stored_digest(&self, request: PayloadDigest) -> PayloadDigest {
        let Some(addressee) = self.addressee else {
            return request;
        };
        let mut digest = PayloadDigest::of([request.0, addressee.0].as_flattened());
        digest.0[..REQUEST_BYTES].copy_from_slice(&request.0[..REQUEST_BYTES]);
        digest
    }
}

/// A decision, and what the ledger knows of the call's intent.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Matched {
    /// The decision.
    pub begun: Begun,
    /// The number of times that the intent has failed or was reopened. It does not change while a
    /// call of the intent is open. If an upstream stores its answers by idempotency key, it needs a
    /// new key in each round.
    pub round: u64,
    /// Whether the replayed answer comes from a failed call. If that call had another addressee,
    /// the replayed outcome is empty.
    pub is_failure: bool,
    /// If the call is refused because its intent id was already used, this is the outcome of the
    /// earlier call that used the id.
    pub first_outcome: Option<Vec<u8>>,
}

impl From<Begun> for Matched {
    fn from(begun: Begun) -> Self {
        Self {
            begun,
            round: 0,
            is_failure: false,
            first_outcome: None,
        }
    }
}

/// A request to resend an open call. This is meant for an upstream that acts only once for each
/// idempotency key.
#[derive(Debug, Clone)]
pub struct Resend {
    /// The open call.
    pub call: Uuid,
    /// The id under which the call continues. The call's owner passes the same id as in `call`.
    /// Anyone else passes a new id, and so takes the call over if it is in doubt. After a takeover,
    /// the old owner's reports are ignored: it might report "not sent" for a call that the new
    /// owner has sent.
    pub new_id: Uuid,
    /// For a takeover, the open call must have this intent id.
    pub intent: Option<IntentId>,
    /// The open call must have this [stored digest](Matching::stored_digest).
    pub payload: PayloadDigest,
    /// The open call must have this [`Call::check`]. The call's owner uses that text to record how
    /// the call was sent.
    pub check: String,
    /// The open call must have begun at most this many milliseconds ago.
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
        /// The stored outcome, which is empty if none was stored.
        #[serde(skip)]
        outcome: Vec<u8>,
        /// The scope's revision after the original call.
        revision: u64,
    },
    /// The barrier is in place, and no call of a lower epoch is open.
    Barrier {
        /// False if the fence was there already.
        raised: bool,
        /// The scope's revision.
        revision: u64,
    },
    /// An open call blocks this request. The fence is nevertheless at the request's epoch.
    Blocked {
        /// The open call.
        call: Uuid,
        /// True if the open call is in doubt, false if it is in flight.
        in_doubt: bool,
        /// Whether the open call is this grant's own earlier try of the same action.
        is_repeat: bool,
        /// Whether the entry has raised the fence.
        raised: bool,
    },
    /// The ledger may have lost the fence of this grant's successor. Ask the cluster whether the
    /// grant is still held, and begin again with [`Entry::confirmed`].
    Unconfirmed {
        /// The value to pass as `confirmed`. It changes whenever the ledger may have lost fences.
        challenge: String,
        /// Whether the certificate was issued after the possible loss of fences, assuming that the
        /// clocks agree.
        is_recent: bool,
    },
    /// The request is refused. The caller must record the refusal.
    Refused {
        /// The stable reason.
        #[serde(deserialize_with = "crate::postgres::deserialize_reason")]
        reason: Reason,
        /// A message for people.
        message: String,
        /// If the call is refused as superseded, this says whether its intent had already taken
        /// effect.
        #[serde(default)]
        intent_recorded: bool,
    },
}

/// What became of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The call took effect. Replays get these bytes, or none if they exceed [`OUTCOME_BYTES_MAX`].
    Done(Vec<u8>),
    /// The call did not take effect, and never will.
    NotDone,
    /// It is unknown whether the call took effect. The text gives the cause.
    InDoubt(String),
}

/// The end of a call: its owner's report, or the resolution of a doubt.
#[derive(Debug, Clone)]
pub struct Finish {
    /// The call.
    pub call: Uuid,
    /// The call's outcome.
    pub outcome: Outcome,
    /// Who resolved the doubt, and why. `None` for the owner's report.
    pub resolution: Option<Resolution>,
}

/// The owner's report that a call was answered with an error. The report ends the call and the
/// current [round](Matched::round) of its intent. The scope's revision does not change.
#[derive(Debug, Clone)]
pub struct Failed {
    /// The call.
    pub call: Uuid,
    /// The answer, for replays. `None` if it proves that the call had no effect.
    pub outcome: Option<Vec<u8>>,
}

/// A request to forget how an intent has ended, so that its next call is admitted.
#[derive(Debug, Clone)]
pub struct Reopen {
    /// The resource's scope.
    pub scope: Scope,
    /// The intent id.
    pub intent: IntentId,
    /// The ledger records the reopening in its list of resolved calls, under this id.
    pub id: Uuid,
    /// Who reopens the intent, and why.
    pub resolution: Resolution,
}

/// The answer to a [`Reopen`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reopened {
    /// The intent's next call is admitted.
    Now,
    /// Nothing has changed, because the intent is not done, has not failed, and never had a call in
    /// doubt.
    NotFound,
    /// Nothing has changed: a call of the intent is open.
    StillOpen,
}

/// What has become of an intent's earlier calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct IntentPast {
    /// The intent's current [round](Matched::round).
    pub round: u64,
    /// Whether an earlier call may have had an effect, because it has failed or was reopened. A
    /// failed call of another intent counts too if its [check](Call::check) begins with the text
    /// given in the query.
    pub may_have_acted: bool,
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

/// Who has resolved a call in doubt or reopened an intent, and why. The ledger keeps this record
/// until the scope is forgotten.
#[derive(Debug, Clone)]
pub struct Resolution {
    /// An operator, or a check.
    pub by: String,
    /// The evidence, as free text. It is unrelated to the history's signed notes.
    pub note: String,
}

/// The result of finishing a call. It is returned only if the ledger has changed.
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
    /// The call's [id](Call::id).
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
    /// The call's [summary](Call::summary).
    pub summary: String,
    /// The call's [check](Call::check).
    #[serde(skip_serializing)]
    pub check_request: Option<String>,
    /// When the call began, in milliseconds since 1970.
    pub begun_at_ms: u64,
    /// How long the call has been in doubt, by the ledger's clock.
    #[serde(skip_serializing)]
    pub doubted_ms: u64,
    /// Why the call's owner reported a doubt. `None` if the owner only stopped renewing the call.
    pub cause: Option<String>,
    /// Who resolved the doubt: see [`Resolution::by`].
    pub resolved_by: Option<String>,
    /// When the doubt was resolved, in milliseconds since 1970.
    pub resolved_at_ms: Option<u64>,
    /// The evidence for the resolution: see [`Resolution::note`].
    pub note: Option<String>,
}
