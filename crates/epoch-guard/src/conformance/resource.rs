//! What the suite needs from a guarded resource.

use std::error::Error;

use epoch_core::{
    Epoch, Incarnation, Intent, IntentId, NameError, PayloadDigest, Reason, Scope, SignedBundle,
};
use serde::{Deserialize, Serialize};

/// Why a case failed: the guard is wrong, or the resource returned an error.
pub type Failure = Box<dyn Error + Send + Sync>;

/// A pause point. It returns when the suite lets the request take its next step.
pub type Pause = std::sync::Arc<dyn Fn() + Send + Sync>;

/// A guard together with the data that it protects: a list of text entries for each scope.
///
/// Up to 50 threads call the resource at once, so each call needs a connection of its own. The
/// suite cannot interrupt a call: give each one a time-out.
pub trait Resource: Sync {
    /// Makes the guard adopt a newer bundle, which the pinned root has signed.
    fn adopt(&self, bundle: &SignedBundle) -> Result<(), Failure>;

    /// Sends one request through the guard, without retries.
    ///
    /// Call `pause` between any two steps: ideally before each statement, and at least before and
    /// after the data changes. The suite can force only the interleavings that these calls allow.
    fn send(&self, request: &Request, pause: Pause) -> Result<Answer, Failure>;

    /// Sends the request, and crashes the sender at the pause point with the number `step`,
    /// counting from 0. To crash the sender, kill its process or cut its connection. At least one
    /// pause point must lie after the commit.
    ///
    /// Returns false if the request ended before it reached that point.
    fn crash(&self, request: &Request, step: usize) -> Result<bool, Failure>;

    /// Returns how many requests are waiting for another request's lock right now. A resource that
    /// answers [`Answer::Conflict`] instead of waiting returns 0.
    fn waiting(&self) -> Result<usize, Failure>;

    /// Reads what is committed. It must not wait for a paused request.
    fn read(&self, scope: &Scope) -> Result<State, Failure>;

    /// Returns the refusals that the guard has recorded for a scope, the newest first.
    fn refusals(&self, scope: &Scope) -> Result<Vec<KeptRefusal>, Failure>;

    /// Tries to change the scope's data or fence without the guard, with an application's rights.
    /// `way` selects the method, counting from 0. `other` is a valid write to another scope, for
    /// the methods that need one.
    ///
    /// Returns the method's name, or `None` when there are no more methods. The suite then checks
    /// that nothing changed, so do not return a refusal as an error. Do return the error of a
    /// statement that fails for any other reason.
    fn bypass(&self, scope: &Scope, way: usize, other: &Request)
    -> Result<Option<String>, Failure>;
}

/// A write or a barrier. It can be serialised, for a guard in another process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Request {
    /// The scope of the data. The certificate may be for another one.
    pub scope: Scope,
    /// The certificate that the caller presents, which may be invalid.
    pub certificate: Option<String>,
    /// The write, or `None` for a barrier.
    pub write: Option<Write>,
}

/// A guarded write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Write {
    /// The intent id.
    pub intent_id: Option<String>,
    /// The intent's payload, and the entry to append.
    pub payload: String,
    /// The revision that the change is based on.
    pub expected_revision: Option<u64>,
    /// What the business write does if it is admitted.
    pub change: Change,
    /// What the business write returns.
    pub outcome: Vec<u8>,
}

impl Write {
    /// The intent id with the payload's digest.
    ///
    /// # Errors
    /// The id is not valid. The suite sends no such id.
    pub fn intent(&self) -> Result<Option<Intent>, NameError> {
        let payload = PayloadDigest::of(self.payload.as_bytes());
        let id = self.intent_id.as_deref().map(IntentId::parse).transpose()?;
        Ok(id.map(|id| Intent { id, payload }))
    }
}

/// A business write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Append the payload to the scope's entries.
    Append,
    /// Append the payload, then return an error.
    AppendAndFail,
    /// Delete all of the scope's entries.
    Clear,
}

/// What the guard answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The write took effect, now or before.
    Admitted {
        /// The scope's revision after the write.
        revision: u64,
        /// What the business write returned.
        outcome: Vec<u8>,
        /// Whether the write had taken effect before.
        replayed: bool,
    },
    /// The barrier is in place.
    Advanced {
        /// False if the fence was there already.
        raised: bool,
    },
    /// The guard refused.
    Refused {
        /// The cause of the refusal.
        reason: Reason,
        /// If the write is refused as superseded, this says whether its intent had already taken
        /// effect. It is false for all other reasons.
        intent_recorded: bool,
    },
    /// The business write failed, as [`Change::AppendAndFail`] asks.
    Failed,
    /// Nothing changed because of a concurrent request: a serialization failure, a deadlock or a
    /// busy database. The suite sends the request again.
    Conflict,
}

/// The committed state of one scope.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// The scope's fence, or `None` before its first certificate.
    pub fence: Option<(Incarnation, Epoch)>,
    /// How many writes were admitted.
    pub revision: u64,
    /// The data, the oldest entry first. An entry here is a write's payload, not one of Raft's log.
    pub entries: Vec<String>,
}

/// A refusal as the guard has recorded it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptRefusal {
    /// The reason's name.
    pub reason: String,
    /// The certificate's holder, if it verified.
    pub holder: Option<String>,
    /// The certificate's epoch, if it verified.
    pub epoch: Option<u64>,
    /// The intent id.
    pub intent: Option<String>,
}
