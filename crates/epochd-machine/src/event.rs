//! Applying a log entry produces these events. They drive the leader's leases and timers, the
//! watches and the metrics.

use epoch_core::{AttemptNumber, Cursor, Epoch, Holder, Principal, RequestId, Scope, SessionId};
use epochd_history::{Block, Cause};

use crate::{LockDelay, Metadata, SessionKey, Ttl, Wait, Wanted};

/// One change of the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateEvent {
    /// A session was opened, or a live one was opened again by a client that missed the reply. The
    /// session's TTL counts from this open.
    SessionOpened {
        /// The session.
        session: SessionKey,
        /// The session's time to live.
        ttl: Ttl,
        /// False if the session existed already.
        new: bool,
    },
    /// A session has ended.
    SessionEnded {
        /// The session.
        session: SessionKey,
        /// Whether the session expired, as opposed to being closed or replaced by a higher attempt.
        expired: bool,
    },
    /// A higher attempt of a task has begun. Events for the ends of the lower attempt's sessions
    /// follow.
    AttemptReplaced,
    /// A task was forgotten before its retention was over, to make room for another task.
    TaskEvicted,
    /// A grant began or ended.
    Grant(GrantEvent),
    /// The history's leaves for all of a batch's grant events.
    Logged(Vec<Block>),
    /// An acquire waits in a queue.
    WaitBegun {
        /// What it waits for.
        wanted: Wanted,
        /// The waiting session.
        session: SessionKey,
        /// The id of the acquire.
        request_id: RequestId,
        /// How long the acquire may wait.
        wait: Wait,
    },
    /// An acquire has left its queue.
    WaitEnded {
        /// What it waited for.
        wanted: Wanted,
        /// The waiting session.
        session: SessionKey,
        /// That session's principal.
        principal: Option<Principal>,
        /// The id of the acquire.
        request_id: RequestId,
        /// Why the wait ended.
        end: WaitEnd,
        /// How long it lasted, unless it began before [`Rule::WAIT_TIMES`](crate::Rule::WAIT_TIMES).
        waited_ms: Option<u64>,
    },
    /// A lock delay has started.
    DelayBegun {
        /// The scope.
        scope: Scope,
        /// The epoch that expired.
        epoch: Epoch,
        /// The delay's duration.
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
    /// The wait timed out, or its caller disconnected.
    Expired,
    /// The session cancelled the wait.
    Cancelled,
    /// The waiting session has ended.
    SessionEnded,
}

/// A grant began or ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantEvent {
    /// The event's position in the log.
    pub cursor: Cursor,
    /// Replicated time, in milliseconds since 1970.
    pub time_ms: u64,
    /// What happened.
    pub kind: GrantEventKind,
    /// The scope of the grant.
    pub scope: Scope,
    /// The scope's epoch after the event. If the event only ends a grant, this is the ended grant's
    /// epoch.
    pub epoch: Epoch,
    /// The epoch of the grant that the event ended, if any.
    pub ended: Option<Epoch>,
    /// Why that grant ended. It is set only once the history has begun.
    pub cause: Option<Cause>,
    /// If a higher attempt of the holder's task ended the grant, the number of that attempt.
    pub replaced_by: Option<AttemptNumber>,
    /// For a new grant, the request id of the acquire that asked for it.
    pub request_id: Option<RequestId>,
    /// The new holder, or the holder that lost the grant.
    pub who: Option<(Holder, SessionId)>,
    /// The metadata of the grant of `who`.
    pub metadata: Metadata,
    /// The principal that had the grant that ended.
    pub ended_for: Option<Principal>,
    /// The session that transferred the grant.
    pub from: Option<SessionKey>,
}

/// What happened to a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantEventKind {
    /// A session was granted the scope.
    Granted,
    /// The grant was released, or its session was closed.
    Released,
    /// The grant's session expired, or was replaced.
    Expired,
    /// An operator ended the grant, or skipped an epoch of a free scope.
    Revoked,
    /// The grant's session gave it to another session.
    Transferred,
}

impl GrantEventKind {
    /// The kind's public name.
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
