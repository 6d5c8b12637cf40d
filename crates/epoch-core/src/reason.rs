//! The reasons for refusals. Every refusal in the system carries one.

use std::fmt;

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $next:literal;)*) => {
        /// Why a request was refused. The names are public and stable. [`Reason::next_step`] says
        /// what the caller should do.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason { $($(#[$doc])* $name,)* }

        impl Reason {
            /// Every reason, in the order of the documentation's table.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The stable name, as on the wire.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// What the caller should do next.
            #[must_use]
            pub fn next_step(self) -> &'static str {
                match self { $(Self::$name => $next,)* }
            }

            /// Finds a reason by its stable name.
            #[must_use]
            pub fn parse(text: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|reason| reason.as_str() == text)
            }
        }
    };
}

reasons! {
    /// A later grant exists (or the fence is higher): this holder has been replaced.
    EpochSuperseded = "EPOCH_SUPERSEDED", "stop and save your work; do not retry";
    /// Another session holds the scope.
    ScopeHeld = "SCOPE_HELD", "try again later";
    /// This session holds the scope already, under another request id.
    AlreadyHeld = "ALREADY_HELD", "use the grant you have, release it first, or ask for a reissue";
    /// This session waits for the scope already, under another request id.
    AlreadyWaiting = "ALREADY_WAITING", "wait under the request id you have, or cancel that wait first";
    /// The scope's last grant expired, and its lock delay has not ended.
    LockDelayed = "LOCK_DELAYED", "try again later, or wait";
    /// The wait ended before the scope was free.
    WaitExpired = "WAIT_EXPIRED", "use a new request id to wait again";
    /// The wait was cancelled by its own session.
    WaitCancelled = "WAIT_CANCELLED", "use a new request id to wait again";
    /// A request id (or open id) was used again with another payload.
    RequestIdReused = "REQUEST_ID_REUSED", "use a new id for a new request";
    /// The request id is at or below the highest one that the session has forgotten, so it may be a
    /// delayed duplicate.
    RequestIdTooOld = "REQUEST_ID_TOO_OLD", "use increasing request ids";
    /// The session has expired, was closed, or never existed.
    SessionExpired = "SESSION_EXPIRED", "stop work under this session's grants; open a new session";
    /// The progress mark has not changed within the session's stall limit.
    SessionStalled = "SESSION_STALLED", "make progress, or let the session expire";
    /// The target session of a transfer does not exist.
    TargetExpired = "TARGET_EXPIRED", "ask the new holder for its current session, or keep the grant";
    /// The certificate or proof does not verify.
    CertificateInvalid = "CERTIFICATE_INVALID", "ask the cluster for a fresh certificate";
    /// The call has no credentials, or its token or client certificate is unknown.
    Unauthenticated = "UNAUTHENTICATED", "give a token or a client certificate that an operator has registered";
    /// The caller may not do this.
    PermissionDenied = "PERMISSION_DENIED", "act on your own grants only, or ask an operator";
    /// Too many sessions.
    SessionLimit = "SESSION_LIMIT", "close sessions that are not needed, or try again later";
    /// Too many grants.
    GrantLimit = "GRANT_LIMIT", "release scopes that are not needed, or try again later";
    /// There are too many signing keys, or too many nodes that have a signing key.
    KeyLimit = "KEY_LIMIT", "wait until new keys sign and old ones are removed, or retire some";
    /// The scope's queue is full.
    QueueFull = "QUEUE_FULL", "try again later";
    /// Too many waits in all queues together.
    WaitLimit = "WAIT_LIMIT", "try again later";
    /// Too many records, or too many bytes of them.
    RecordLimit = "RECORD_LIMIT", "delete records that are not needed";
    /// Too many permissions or tokens.
    PermissionLimit = "PERMISSION_LIMIT", "remove permissions or tokens that are not needed";
    /// The node has reached its limit of watches.
    WatchLimit = "WATCH_LIMIT", "watch on another node, or watch a prefix in place of many scopes";
    /// The events after the cursor are no longer retained.
    WatchCompacted = "WATCH_COMPACTED", "list the scopes, and watch after that answer's cursor";
    /// The node's queue of pending requests is full.
    Overloaded = "OVERLOADED", "try again later, with the same ids";
    /// The caller has exceeded its rate limit.
    RateLimited = "RATE_LIMITED", "send less, and try again later, with the same ids";
    /// The message is larger than allowed.
    TooLarge = "TOO_LARGE", "send less";
    /// No leader is known, or it does not serve yet.
    NoLeader = "NO_LEADER", "try again with the same ids";
    /// The leader cannot reach a quorum, or the outcome is unknown.
    NoQuorum = "NO_QUORUM", "the outcome is unknown; try again with the same ids";
    /// A node is not ready for the membership change or the format change.
    NotReady = "NOT_READY", "see `epochctl member list` and `epochctl version`, and try again";
    /// The node belongs to another cluster than the one that the client reached first.
    WrongCluster = "WRONG_CLUSTER", "check the endpoints and any tunnel; if the cluster was replaced on purpose, restart the client";
    /// Clocks are out of bounds.
    ClockUntrusted = "CLOCK_UNTRUSTED", "have an operator check the clocks";
    /// Replicated time is more than an hour ahead.
    ClockPoisoned = "CLOCK_POISONED", "have an operator check the clocks";
    /// The request is malformed, has a value out of range, or has an unknown field.
    InvalidArgument = "INVALID_ARGUMENT", "correct the request";
    /// The content is not at the expected revision.
    RevisionMismatch = "REVISION_MISMATCH", "read again and redo the change on what is there";
    /// The intent id was used before with another payload.
    IntentReused = "INTENT_REUSED", "use a new intent id for a new action";
    /// Two different grants have the same (incarnation, epoch).
    EpochForked = "EPOCH_FORKED", "stop and call an operator: disks or machines were rolled back";
    /// The certificate is from an earlier incarnation than the resource has seen.
    IncarnationVoid = "INCARNATION_VOID", "stop and save your work; the cluster was restored since";
    /// The scope has no epochs left below 2^53.
    EpochExhausted = "EPOCH_EXHAUSTED", "use another scope, and have an operator check the clocks";
    /// This version does not offer the call.
    Unimplemented = "UNIMPLEMENTED", "use a version that offers it";
    /// There is no such path or method.
    NotFound = "NOT_FOUND", "check the path";
    /// A bug in this software.
    Internal = "INTERNAL", "report it; the outcome is unknown";
    /// A gateway has forwarded an earlier call in this scope, and waits for its answer.
    CallInFlight = "CALL_IN_FLIGHT", "try again later, with the same intent id";
    /// A gateway has forwarded a call, and does not know whether it took effect.
    CallInDoubt = "CALL_IN_DOUBT", "do not repeat it another way; have an operator resolve the call";
    /// A gateway cannot reach its ledger or its upstream, and has not forwarded the call.
    NotForwarded = "NOT_FORWARDED", "try again later, with the same intent id";
    /// A higher attempt of this task has begun, or a later step of this run.
    AttemptReplaced = "ATTEMPT_REPLACED", "stop, and leave the job to that attempt; if the numbers have started over, use a new task name or `epochctl task clear`";
    /// A gateway has not forwarded a write without an intent id, because a retry of the caller's
    /// task would repeat it.
    IntentRequired = "INTENT_REQUIRED", "give the write an intent id, or declare its route repeatable";
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
