//! The results of applying an entry: one outcome for each command.

use epoch_core::{
    AttemptNumber, BUNDLE_NODES_MAX, Epoch, Holder, NodeId, Position, Reason, RequestId, Scope,
    SessionId,
};

use crate::{
    Format, GrantTerms, QUEUE_MAX, SETS_OF_SCOPE_MAX, STEPS_MAX, StateEvent, TASK_SESSIONS_MAX, Ttl,
};

pub(crate) type CommandResult = Result<Outcome, CommandError>;

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// One outcome for each command, in order.
    pub outcomes: Vec<Outcome>,
    /// What happened, in order.
    pub events: Vec<StateEvent>,
}

/// A current grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedGrant {
    /// The scope.
    pub scope: Scope,
    /// The fencing token.
    pub epoch: Epoch,
    /// The grant's holder.
    pub holder: Holder,
    /// The grant's session.
    pub session: SessionId,
    /// The holder key of the grant's session, which the certificate must name.
    pub holder_key: Option<[u8; 32]>,
    /// The request id of the grant's acquire; `None` if it was transferred to a session that had
    /// not asked for it.
    pub request_id: Option<RequestId>,
    /// The grant's log position.
    pub position: Position,
    /// The lock delay and metadata.
    pub terms: GrantTerms,
}

/// The outcome of one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The session, new or found by its open id.
    Opened {
        /// The session's id.
        session: SessionId,
        /// The session's time to live.
        ttl: Ttl,
        /// How long keepalives may renew the session without reporting progress.
        stall_limit: Option<Ttl>,
        /// The holder that the session acts for.
        holder: Holder,
        /// False if a session with this open id existed already.
        new: bool,
    },
    /// The session of an OpenAndAcquire, new or found by its open id.
    OpenedAndAcquired {
        /// The session's id.
        session: SessionId,
        /// False if a session with this open id existed already.
        new: bool,
        /// The request id's grant, if it has one.
        grant: Option<Box<IssuedGrant>>,
    },
    /// A Close took effect, or found nothing to do.
    Closed {
        /// False when there was no such session.
        closed: bool,
        /// How many grants end with the session.
        ended: usize,
    },
    /// An Expire took effect, or found nothing to do.
    Expired {
        /// False when there was no such session.
        expired: bool,
        /// How many grants end with the session.
        ended: usize,
    },
    /// The session holds the scope.
    Granted {
        /// The grant.
        grant: IssuedGrant,
        /// False if this request id already had the grant.
        new: bool,
    },
    /// A step's attempt has begun. A retry of its resume gets [`Self::Granted`] instead.
    Resumed {
        /// The run's grant.
        grant: IssuedGrant,
        /// False if the step shares the epoch of the steps beside it.
        new: bool,
    },
    /// The acquire waits in a queue.
    Waiting,
    /// The acquire names a stored set that was removed meanwhile, and has changed nothing. Propose
    /// it again with the set's names.
    SetUnknown,
    /// The session holds all the scopes.
    GrantedMany {
        /// The grants, in the caller's order.
        grants: Vec<IssuedGrant>,
        /// False if these request ids already had the grants.
        new: bool,
    },
    /// One of the scopes is unavailable, so none was taken.
    RefusedMany {
        /// The unavailable scope.
        scope: Scope,
        /// Why the scope is unavailable.
        refusal: CommandError,
    },
    /// A CancelWait took effect, or found nothing to do.
    WaitCancelled {
        /// Whether the command ended a wait.
        cancelled: bool,
        /// The grant's scope and epoch, if the wait has become a current grant meanwhile.
        granted: Option<(Scope, Epoch)>,
    },
    /// An EndWait took effect, or found nothing to do.
    WaitEnded {
        /// Whether the command ended a wait.
        ended: bool,
    },
    /// An EndDelay took effect, or found nothing to do.
    DelayEnded {
        /// Whether the command ended a lock delay.
        ended: bool,
    },
    /// The receiving session holds the scope.
    Transferred {
        /// The grant's epoch.
        epoch: Epoch,
        /// False if the grant had been transferred before, and this is a retry.
        new: bool,
    },
    /// The record was written or deleted, now or by an earlier try.
    RecordWritten {
        /// The resulting revision.
        revision: u64,
        /// False for a delete that found no value.
        had_effect: bool,
        /// True when the intent had taken effect before.
        replayed: bool,
    },
    /// A Release took effect, or found that the grant was already released.
    Released {
        /// False if the grant had been released before.
        released: bool,
    },
    /// A Revoke has issued an epoch that nobody holds.
    Revoked {
        /// The revoked scope.
        scope: Scope,
        /// The epoch, which nobody holds.
        epoch: Epoch,
        /// The revocation's log position.
        position: Position,
        /// Whether the revocation ended a grant.
        ended: bool,
    },
    /// An operator's command succeeded.
    Done {
        /// False if the command found its work already done.
        changed: bool,
    },
    /// These nodes are asked for new keys.
    RotationWanted {
        /// The nodes' ids.
        nodes: Vec<NodeId>,
    },
    /// A ChangeNode took effect, now or earlier.
    NodeChanged {
        /// The node that was added, admitted or removed.
        node: NodeId,
    },
    /// The command changed nothing.
    Refused(CommandError),
}

/// The batch was made under a different leadership from the one that wrote it to the log, so it
/// changed nothing. Callers' commands are proposed again. Expiries are not, because only the
/// leadership that proposed them could tell whether they are due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the batch was made under another leadership; nothing changed")]
pub struct ForeignLeadership;

/// Why a command changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// No such session.
    #[error("the session has expired or was closed")]
    SessionExpired,
    /// The task has had a higher attempt.
    #[error("this attempt was replaced by attempt {highest}")]
    AttemptReplaced {
        /// The task's highest attempt.
        highest: AttemptNumber,
    },
    /// A later step of the run has begun, or the run has given this step up.
    #[error("this step is over: a later step of its run has begun, or the run has given it up")]
    StepOver,
    /// Another attempt of the step has begun.
    #[error("a later attempt of this step has begun")]
    StepRetried {
        /// That attempt's number, if it is higher.
        highest: Option<AttemptNumber>,
    },
    /// The run has as many steps side by side as it may.
    #[error("the run has {STEPS_MAX} steps from its highest beside_from on; name a higher one")]
    StepLimit,
    /// The run's session holds other scopes too.
    #[error(
        "the session holds other scopes; take a grant that spans steps in a session of its own"
    )]
    SessionShared,
    /// The task has as many sessions as it may.
    #[error(
        "this attempt has {TASK_SESSIONS_MAX} sessions already; let its grants share a session"
    )]
    TaskSessionLimit,
    /// The principal has as many retried tasks as it may.
    #[error(
        "the principal has reached its limit of {tasks_max} retried tasks; wait until older ones are \
         forgotten, or have an operator raise it with `epochctl permission limits --tasks`"
    )]
    PrincipalTaskLimit {
        /// The principal's limit.
        tasks_max: usize,
    },
    /// This log entry has already ended the maximum number of sessions of replaced attempts.
    #[error("too many sessions of lower attempts are being ended at once")]
    ReplacementLimit,
    /// The task has live sessions.
    #[error("the task has a live session, and can be cleared only once that has ended")]
    TaskRunning,
    /// Another session holds the scope.
    #[error("the scope is held by another session, at epoch {epoch}")]
    ScopeHeld {
        /// The grant's epoch.
        epoch: Epoch,
    },
    /// No scope of the set is available.
    #[error("every scope of the set is held, or in its lock delay")]
    AllHeld,
    /// The stored sets would exceed their room.
    #[error("the sets of scopes that this principal waits for have no room for another")]
    SetRoom,
    /// A scope is in as many stored sets as it may be.
    #[error(
        "acquires wait for {SETS_OF_SCOPE_MAX} different sets that share a scope with this one, \
         and should use the same set"
    )]
    SetsOfScopeLimit,
    /// The same session holds the scope under another request id.
    #[error("this session holds the scope already, at epoch {epoch}, under another request id")]
    AlreadyHeld {
        /// The grant's epoch.
        epoch: Epoch,
    },
    /// The same session waits for the scope under another request id.
    #[error("this session waits for the scope already, under another request id")]
    AlreadyWaiting,
    /// The scope was lost by expiry, and its lock delay is not over.
    #[error("the scope was lost by expiry at epoch {epoch}, and its lock delay is not over")]
    LockDelayed {
        /// The epoch that was lost.
        epoch: Epoch,
    },
    /// The wait under the request id has ended without a grant.
    #[error("the wait under this request id has ended without a grant")]
    WaitExpired,
    /// The wait under the request id was cancelled.
    #[error("the wait under this request id was cancelled")]
    WaitCancelled,
    /// The queue of the scope or the set is full.
    #[error("{QUEUE_MAX} acquires wait in this queue already")]
    QueueFull,
    /// Too many waits.
    #[error("the cluster has reached its limit of waits")]
    WaitLimit,
    /// The session to transfer to is not there.
    #[error("the session to transfer to has expired, was closed, or does not exist")]
    TargetExpired,
    /// The transfer names the session that already has the grant.
    #[error(
        "the session to transfer to is the grant's own; acquire with reissue gives it the next epoch"
    )]
    TargetIsSelf,
    /// The record is at another revision than the caller expects.
    #[error("the record is at revision {revision}, not at the expected one")]
    RevisionMismatch {
        /// The record's revision; 0 while it has no value.
        revision: u64,
    },
    /// The intent id has been used for another action.
    #[error("the intent id was used before, for another action")]
    IntentReused,
    /// The cluster's records would exceed their size limit.
    #[error("the cluster has reached its limit on the size of all records")]
    RecordLimit,
    /// The principal's records would exceed their size limit.
    #[error(
        "the principal's records would exceed their limit of {bytes_max} bytes, which an operator \
         sets with `epochctl permission limits --record-bytes`"
    )]
    PrincipalRecordLimit {
        /// The principal's limit.
        bytes_max: usize,
    },
    /// The grant has ended.
    #[error("the grant has ended")]
    Superseded {
        /// The scope's last epoch, if it is known and higher.
        epoch: Option<Epoch>,
    },
    /// The grant belongs to another session.
    #[error("epoch {epoch} is another session's grant")]
    NotTheHolder {
        /// The epoch named.
        epoch: Epoch,
    },
    /// The request id was used before, for a different request.
    #[error("the request id was used before, with another scope, lock_delay or metadata")]
    RequestIdReused,
    /// The open id belongs to a live session with another holder, TTL, stall limit or holder key.
    #[error(
        "the open_id is of a live session with another holder, ttl, stall_limit, holder key, task or attempt"
    )]
    OpenIdReused,
    /// The consecutive request ids of an AcquireMany would exceed the range of valid ids.
    #[error("request_id and as many after it as there are scopes must stay below 2^53")]
    RequestIdsOver,
    /// The request id is too old: it is at or below the highest id that the session has forgotten.
    #[error("the request id is too old: ids up to {forgotten} are forgotten")]
    RequestIdTooOld {
        /// The highest id forgotten.
        forgotten: u64,
    },
    /// The grant has made a record write with this request id or a higher one.
    #[error("the grant has written with request id {highest}, so this write changes nothing")]
    WriteOvertaken {
        /// The highest id of the grant's writes.
        highest: u64,
        /// The highest id that the record has forgotten. If the refused write's id is above this
        /// id, that write has never taken effect. Otherwise it is unknown whether the write took
        /// effect earlier.
        forgotten: u64,
    },
    /// No such epoch was granted.
    #[error("epoch {epoch} was never granted in this scope")]
    EpochUnknown {
        /// The epoch named.
        epoch: Epoch,
    },
    /// The leader does not know what time it is.
    #[error(
        "the clocks of the nodes do not agree, and have not since this leader's process began: no \
         epoch is given until they do"
    )]
    ClockUntrusted,
    /// Replicated time is far ahead of real time.
    #[error(
        "the cluster's time is more than an hour ahead of real time, since its clocks were: no epoch \
         is given until real time has caught up, or an operator's statement about the clock says so"
    )]
    ClockPoisoned,
    /// The scope has no epochs left.
    #[error("the scope has no epochs left below 2^53")]
    EpochExhausted,
    /// Too many sessions.
    #[error("the cluster has reached its limit of sessions")]
    SessionLimit,
    /// Too many grants.
    #[error("the cluster has reached its limit of grants")]
    GrantLimit,
    /// Too many keys.
    #[error(
        "a node has as many signing keys as it may; retire one, or wait until older ones have left \
         the bundle"
    )]
    KeyLimit,
    /// The bundle does not follow the newest one, or is not signed as it must be.
    #[error(
        "the bundle does not follow the newest one, or lacks the required signatures; fetch the chain, \
         and sign its successor"
    )]
    BundleInvalid,
    /// The chain of bundles is full.
    #[error("the chain of bundles is too long; sign the next one with the root key")]
    BundleLimit,
    /// The offer's signatures are invalid, or the key was in use before.
    #[error("the offered key lacks the required signatures, or was retired")]
    OfferInvalid,
    /// No node of that number has a signing key.
    #[error("no such node has a signing key")]
    NodeUnknown,
    /// No such key.
    #[error("no such signing key is in the bundle or offered")]
    KeyUnknown,
    /// Without the key, no node could sign certificates, or too few nodes could sign the next
    /// bundle.
    #[error(
        "without this key no node could sign certificates now, or too few the next bundle: have \
         nodes make others (epochctl key rotate) and wait until `epochctl key list` shows them \
         signing, or have the root key sign a bundle without it (epochctl key sign --remove)"
    )]
    LastKey,
    /// Too many keys have been offered by nodes that are not in the bundle.
    #[error(
        "too many nodes that are in no bundle offer keys; add them with the root key, or retire \
         what they offer"
    )]
    OfferLimit,
    /// The bundle already has keys of the maximum number of nodes.
    #[error(
        "the trust bundle has keys of {BUNDLE_NODES_MAX} nodes, as many as it may: retire those of removed \
         nodes"
    )]
    NodeLimit,
    /// The statement does not verify.
    #[error("the statement is not signed by the root key, is for another cluster, or has expired")]
    StatementInvalid,
    /// The cluster already has a later statement of the same kind.
    #[error("the cluster already has a later statement of this kind; make a new one")]
    StatementOlder,
    /// The requested format is not the next one after the cluster's.
    #[error("the cluster is at format {format}; it is raised by one at a time, and never lowered")]
    FormatNotNext {
        /// The cluster's format.
        format: Format,
    },
    /// The principal has no permission for this. The message reveals nothing about the scope.
    #[error("this is not permitted; ask an operator for the permission")]
    PermissionDenied,
    /// The cluster's first permission does not include `operate`.
    #[error(
        "the first permission must give operate on all scopes, so that somebody can give the others"
    )]
    FirstOperator,
    /// The command would remove the last `operate` permission.
    #[error(
        "this is the last permission to operate; give another principal operate on all scopes first"
    )]
    LastOperator,
    /// Too many permissions.
    #[error("the cluster or this principal has reached its limit of permissions; remove some")]
    PermissionLimit,
    /// Too many tokens.
    #[error("the cluster or this principal has reached its limit of tokens; remove some")]
    TokenLimit,
    /// The token or its label is already in use.
    #[error("the token or its label is used already; remove that one, or use another")]
    TokenReused,
    /// Too many identity rules or issuers.
    #[error("the cluster has reached its limit of identity rules or issuers; remove some rules")]
    RuleLimit,
    /// One identity rule could produce the same principal name as another rule.
    #[error(
        "one rule could build another's principal: a rule that uses claims reserves all names that \
         begin with its own and a colon"
    )]
    RuleOverlap,
    /// Too many principals with limits.
    #[error("too many principals have limits; remove those of another principal")]
    LimitsLimit,
    /// The principal has as many sessions as it may.
    #[error(
        "the principal has as many sessions as it may have, counting those whose scopes are still \
         being freed"
    )]
    PrincipalSessionLimit,
    /// The principal's grants, waits and lock delays together have reached its limit of grants.
    #[error("the principal has as many grants as it may have, counting its waits and lock delays")]
    PrincipalGrantLimit,
    /// The principal has as many waits as it may.
    #[error("the principal has as many waits as it may have; cancel some")]
    PrincipalWaitLimit,
}

impl CommandError {
    /// The public reason.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            Self::SessionExpired => Reason::SessionExpired,
            Self::AttemptReplaced { .. } | Self::StepOver | Self::StepRetried { .. } => {
                Reason::AttemptReplaced
            }
            Self::StepLimit | Self::SessionShared => Reason::InvalidArgument,
            Self::ReplacementLimit => Reason::Overloaded,
            Self::ScopeHeld { .. } | Self::AllHeld => Reason::ScopeHeld,
            Self::AlreadyHeld { .. } => Reason::AlreadyHeld,
            Self::AlreadyWaiting => Reason::AlreadyWaiting,
            Self::LockDelayed { .. } => Reason::LockDelayed,
            Self::WaitExpired => Reason::WaitExpired,
            Self::WaitCancelled => Reason::WaitCancelled,
            Self::QueueFull | Self::SetsOfScopeLimit => Reason::QueueFull,
            Self::WaitLimit | Self::PrincipalWaitLimit | Self::SetRoom => Reason::WaitLimit,
            Self::TargetExpired => Reason::TargetExpired,
            Self::TargetIsSelf | Self::FirstOperator | Self::LastOperator | Self::RuleOverlap => {
                Reason::InvalidArgument
            }
            Self::PermissionLimit | Self::TokenLimit | Self::LimitsLimit | Self::RuleLimit => {
                Reason::PermissionLimit
            }
            Self::RevisionMismatch { .. } => Reason::RevisionMismatch,
            Self::IntentReused => Reason::IntentReused,
            Self::RecordLimit | Self::PrincipalRecordLimit { .. } => Reason::RecordLimit,
            Self::Superseded { .. } => Reason::EpochSuperseded,
            Self::NotTheHolder { .. } | Self::PermissionDenied => Reason::PermissionDenied,
            Self::RequestIdReused | Self::OpenIdReused | Self::TokenReused => {
                Reason::RequestIdReused
            }
            Self::RequestIdTooOld { .. } | Self::WriteOvertaken { .. } => Reason::RequestIdTooOld,
            Self::RequestIdsOver | Self::TaskRunning | Self::EpochUnknown { .. } => {
                Reason::InvalidArgument
            }
            Self::EpochExhausted => Reason::EpochExhausted,
            Self::ClockUntrusted => Reason::ClockUntrusted,
            Self::ClockPoisoned => Reason::ClockPoisoned,
            Self::SessionLimit
            | Self::TaskSessionLimit
            | Self::PrincipalSessionLimit
            | Self::PrincipalTaskLimit { .. } => Reason::SessionLimit,
            Self::GrantLimit | Self::PrincipalGrantLimit => Reason::GrantLimit,
            Self::KeyLimit | Self::BundleLimit | Self::OfferLimit | Self::NodeLimit => {
                Reason::KeyLimit
            }
            Self::BundleInvalid
            | Self::OfferInvalid
            | Self::NodeUnknown
            | Self::KeyUnknown
            | Self::LastKey
            | Self::StatementInvalid
            | Self::StatementOlder
            | Self::FormatNotNext { .. } => Reason::InvalidArgument,
        }
    }

    /// Returns the scope's last epoch, if the refusal names one.
    #[must_use]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "few errors name the scope's epoch"
    )]
    pub fn epoch(&self) -> Option<Epoch> {
        match *self {
            Self::ScopeHeld { epoch }
            | Self::AlreadyHeld { epoch }
            | Self::LockDelayed { epoch } => Some(epoch),
            Self::Superseded { epoch } => epoch,
            _ => None,
        }
    }
}
