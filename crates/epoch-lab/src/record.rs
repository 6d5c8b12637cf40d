//! The records that the checkers take.

use std::fmt;

use epoch_core::{Epoch, Incarnation, Position, RequestId, Scope, SessionHash, TaskAttempt};
use serde::{Deserialize, Serialize};

/// The identity of a grant.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoggedGrant {
    /// The scope that was granted.
    pub scope: Scope,
    /// The incarnation of the cluster that granted it.
    pub incarnation: Incarnation,
    /// The epoch.
    pub epoch: Epoch,
    /// The session that holds it.
    pub session: SessionHash,
    /// The acquire's request id; `None` for a transferred grant.
    pub request_id: Option<RequestId>,
}

impl fmt::Display for LoggedGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {} of {}", self.epoch, self.scope)
    }
}

/// A successful acquire, as its caller saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnsweredGrant {
    /// The grant in the answer.
    pub grant: LoggedGrant,
    /// When the call was sent. Any monotonic clock or counter will do, if all records share it.
    pub sent: u64,
    /// When the answer arrived, on the same clock.
    pub returned: u64,
}

/// A grant in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedGrant {
    /// The grant.
    pub grant: LoggedGrant,
    /// The log position that the grant claims.
    pub position: Position,
}

/// A log entry that was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AppliedEntry {
    /// The entry's index in the log.
    pub index: u64,
    /// The term of the leader that wrote the entry.
    pub term: u64,
    /// The node id of the leader that wrote the entry.
    pub leader: u64,
    /// The number of commands in the entry's batch.
    pub commands: u32,
}

/// What a resource admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdmissionKind {
    /// A write that took effect.
    Write,
    /// A barrier.
    Barrier,
}

/// A write or barrier that a resource admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmittedWrite {
    /// The scope that the resource checks.
    pub scope: Scope,
    /// The certificate's incarnation.
    pub incarnation: Incarnation,
    /// The certificate's epoch.
    pub epoch: Epoch,
    /// Whether it was a write or a barrier.
    pub kind: AdmissionKind,
}

/// An acknowledged keepalive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeepaliveAck {
    /// The session that the keepalive renewed.
    pub session: SessionHash,
    /// When the keepalive was sent, on any clock that all records share. Clients count the TTL from
    /// then.
    pub sent_ms: u64,
    /// The TTL in the acknowledgement.
    pub ttl_ms: u64,
}

/// Evidence that a session has expired: its calls were refused, or another session got its scope.
/// A closed session does not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObservedExpiry {
    /// The session.
    pub session: SessionHash,
    /// When the expiry was observed, on the keepalives' clock. The session expired then or earlier.
    pub seen_ms: u64,
}

/// What an attempt of a task has got from the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptGain {
    /// The attempt opened a session.
    Session,
    /// A keepalive was acknowledged.
    Renewal,
    /// The attempt was granted this epoch of this scope.
    Grant(Scope, Epoch),
}

/// A call that succeeded for an attempt of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptSuccess {
    /// The attempt.
    pub attempt: TaskAttempt,
    /// The attempt's session.
    pub session: SessionHash,
    /// What the call obtained.
    pub gain: AttemptGain,
    /// When the call was sent. Any monotonic clock or counter will do, if all records share it.
    pub sent: u64,
    /// When the answer arrived, on the same clock.
    pub returned: u64,
}
