//! Intents: the caller's business actions, and a resource's record of them.

use crate::encoding::sha256;
use crate::name::IntentId;

/// The SHA-256 of an action's payload. It distinguishes a retry from another action with the same
/// id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PayloadDigest(pub [u8; 32]);

impl PayloadDigest {
    /// The digest of `payload`.
    #[must_use]
    pub fn of(payload: &[u8]) -> Self {
        Self(sha256(payload))
    }
}

/// One business action of the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Intent {
    /// The caller's id for the action.
    pub id: IntentId,
    /// The digest of the data that the action writes.
    pub payload: PayloadDigest,
}

/// A resource's record of an action that took effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IntentRecord {
    /// The digest of the data that the action wrote.
    pub payload: PayloadDigest,
    /// The result that the caller received. A replay returns it again.
    pub outcome: Vec<u8>,
    /// The content's revision after the action.
    pub revision: u64,
}
