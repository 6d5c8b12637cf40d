//! The events of applying an entry, for the leader's leases and timers, for watches and for metrics.

use epoch_core::{AttemptNumber, Cursor, Epoch, Holder, RequestId, Scope, SessionId};
use epochd_history::{Block, Cause};

use crate::{LockDelay, SessionKey, Ttl, Wait};

/// One change of the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateEvent {
    /// A session was opened, or a live one was opened again by a client that missed the reply. Its
    /// TTL counts from this open.
    SessionOpened {
        /// The session.
        session: SessionKey,
        /// Its time to live.
        ttl: Ttl,
        /// False when it was there already.
        new: bool,
    },
    /// A session has ended.
    SessionEnded {
        /// The session.
        session: SessionKey,
        /// By expiry, not by its own Close or by a higher attempt.
        expired: bool,
    },
    /// A higher attempt has begun. The ends of the lower one's sessions follow.
    AttemptReplaced,
    /// A task was forgotten before its time, to make room.
    TaskEvicted,
    /// A grant began or ended.
    Grant(GrantEvent),
    /// The history's leaves for all of a batch's grant events.
    Logged(Vec<Block>),
    /// An acquire waits in its scope's queue.
    WaitBegun {
        /// The scope.
        scope: Scope,
        /// The waiting session.
        session: SessionKey,
        /// The id of the acquire.
        request_id: RequestId,
        /// How long it may wait.
        wait: Wait,
    },
    /// An acquire has left its queue.
    WaitEnded {
        /// The scope.
        scope: Scope,
        /// The waiting session.
        session: SessionKey,
        /// The id of the acquire.
        request_id: RequestId,
        /// Why.
        end: WaitEnd,
    },
    /// A lock delay has started.
    DelayBegun {
        /// The scope.
        scope: Scope,
        /// The epoch that expired.
        epoch: Epoch,
        /// Its duration.
        delay: LockDelay,
    },
    /// A lock delay has ended.
    DelayEnded {
        /// The scope.
        scope: Scope,
    },
}

/// Why a wait has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitEnd {
    /// The scope was granted.
    Granted,
    /// It timed out, or its caller disconnected.
    Expired,
    /// The session cancelled it.
    Cancelled,
    /// Its session has ended.
    SessionEnded,
}

/// A grant began or ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantEvent {
    /// Its position in the log.
    pub cursor: Cursor,
    /// Replicated time, in milliseconds since 1970.
    pub time_ms: u64,
    /// What happened.
    pub kind: GrantEventKind,
    /// In which scope.
    pub scope: Scope,
    /// The scope's epoch from then on; when the grant has just ended, the one that ended.
    pub epoch: Epoch,
    /// The epoch that ended by it.
    pub ended: Option<Epoch>,
    /// Why it ended, once the history has begun.
    pub cause: Option<Cause>,
    /// The attempt that replaced its holder.
    pub replaced_by: Option<AttemptNumber>,
    /// The request id that a new grant answers.
    pub request_id: Option<RequestId>,
    /// The new holder, or the one that lost it.
    pub who: Option<(Holder, SessionId)>,
    /// The session that transferred it.
    pub from: Option<SessionKey>,
}

/// What happened to a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantEventKind {
    /// A session was granted the scope.
    Granted,
    /// It was given back, or its session was closed.
    Released,
    /// Its session expired, or was replaced.
    Expired,
    /// An operator ended it, or skipped an epoch of a free scope.
    Revoked,
    /// Its session gave it to another.
    Transferred,
}

impl GrantEventKind {
    /// Its public name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Granted => "granted",
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
            Self::Transferred => "transferred",
        }
    }
}
