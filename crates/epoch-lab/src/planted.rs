//! Bugs that a test build can switch on, to prove that the drills find them.
//!
//! The bugs' code is behind the feature `planted-bugs` of the node and the guard, which only the
//! tests enable. A process of such a build has the bug that [`VARIABLE`] names at its start. Bugs
//! without a name are planted only by the simulation, because most of them need its exact timing.

use std::cell::Cell;
use std::sync::LazyLock;

/// The environment variable with a bug's name.
pub const VARIABLE: &str = "EPOCHD_PLANT";

macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident $(= $name:literal)?,)*) => {
        /// One planted bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Bug {$($(#[$doc])* $bug,)*}

        impl Bug {
            /// Every bug that has a name.
            pub const NAMED: &[(Self, &str)] = &[$($((Self::$bug, $name),)?)*];
        }
    };
}

bugs! {
    /// P1: replicated time stands still, so epochs are plain counters.
    EpochWithoutClock = "epoch-without-clock",
    /// P2: a leader that cannot commit a batch answers as if it had.
    UnknownAsGranted = "unknown-as-granted",
    /// P3: the retry of a granted request gets the next epoch.
    RetryReissues = "retry-reissues",
    /// P3: the retry of a granted request for a set gets a second scope of that set.
    RetryTakesAnotherScope,
    /// P3: if an Open request also acquires a scope, the leader treats every copy of that request
    /// as a first try.
    LateOpenAcquires,
    /// P4: a certificate names the log index at the time of signing.
    WrongPosition = "wrong-position",
    /// P5: a write is compared with the fence, but does not raise a fence that already exists.
    FenceNotRaised = "fence-not-raised",
    /// P6: a keepalive is acknowledged, but renews nothing.
    KeepaliveIgnored = "keepalive-ignored",
    /// P7: an attempt below its task's highest is accepted.
    LateAttemptAccepted = "late-attempt-accepted",
    /// P7: a higher attempt does not end the sessions of lower attempts.
    StuckAttemptStays = "stuck-attempt-stays",
    /// P6: a second session of the same attempt ends that attempt's first session.
    EqualAttemptReplaces,
    /// A restarted leader leads again without an election.
    LeaderWithoutElection = "leader-without-election",
    /// The leader answers acquires before it commits and applies them.
    GrantBeforeApply = "grant-before-apply",
    /// A leader that was paused expires sessions by the deadlines from before its pause.
    WokenLeaderExpires = "woken-leader-expires",
    /// The guard reads the fence before its transaction begins.
    FenceOutsideTransaction = "fence-outside-transaction",
    /// A snapshot from the leader arrives without the queues.
    SnapshotWithoutQueue = "snapshot-without-queue",
    /// A wait for a set of three or more scopes is passed over whenever its last scope is freed.
    SetPassedOver,
    /// An acquire of a set waits for the first scope, even while the others are free.
    SetWaitsForFirst,
    /// A gateway forwards a call before the ledger has committed the call's record.
    ForwardBeforeBegin = "forward-before-begin",
    /// A gateway deletes the ledger's open calls when it starts.
    DoubtForgotten = "doubt-forgotten",
    /// A fenced push forces the fence ref.
    FenceForced = "fence-forced",
    /// The git hook accepts a push that is not atomic.
    HookWithoutAtomic = "hook-without-atomic",
    /// A scope's pointer is overwritten without a check of its version.
    PointerOverwritten = "pointer-overwritten",
    /// A leader applies its own entries, and answers, before they are on its disk.
    AppliedBeforeFlush,
    /// A leader announces an earlier leader's entry as committed, before any entry of its own is
    /// flushed.
    EarlierTermCommitted,
    /// A leader that cannot replicate stays the leader, and does not try a new connection.
    StuckLeaderStays,
    /// A membership change counts a voter as healthy whenever it answers pings and is not far
    /// behind, even if it is hung.
    HungVoterCounts,
    /// A follower assumes that the leader has flushed every entry that the leader has sent.
    UnflushedAsLost,
    /// A vote counts as fresh when it arrives, however long ago it was requested.
    LateVoteCounts,
    /// A leader that has stopped sending does not step down, and still counts the answers to its
    /// earlier messages.
    SilentLeaderCounts,
    /// A leader without a quorum goes on sending.
    NoSilence,
    /// A new process votes and campaigns at once.
    NoQuietVotes,
    /// A new process acknowledges appends at once.
    NoQuietAcknowledgements,
    /// A scope's row is dropped as soon as the scope is free.
    RowForgotten,
    /// A batch is applied even if it was proposed under another leadership.
    ForeignBatchApplied,
    /// All certificates name one incarnation, so that a fence compares epochs alone.
    FenceWithoutIncarnation,
    /// A lease is counted from a time before its keepalive arrived.
    LeaseCountsEarly,
    /// A new leader gives each session half of its TTL.
    HastyLeader,
    /// A new leader does not ask when sessions were last renewed.
    ForgetfulLeader,
    /// A leader acknowledges renewals without replicating them.
    RenewalsUnreplicated,
    /// A leader answers a repeated Open without storing its renewal on a majority.
    RepeatedOpenUnreplicated,
    /// The leader ignores the request ids of record writes, so a duplicate is detected only if it
    /// has an intent.
    RecordWritesUnordered,
    /// A later step of a run shares the epoch of the steps before it.
    StepsShareEpoch,
    /// A gateway replays an intent even if the new call is for another upstream, or on behalf of
    /// another party.
    ReplayForAnyone,
    /// A gateway stores an answer that asks for a retry as the call's outcome.
    RetryStoredAsDone,
    /// A gateway records an error as the outcome "done".
    ErrorAsDone,
    /// A gateway treats the JSON-RPC error -32600 as proof that the tool never ran.
    InnerErrorAsNotRun,
    /// A gateway uses a task's intent id as the idempotency key for the upstream, so the key is the
    /// same in every scope.
    TaskKeyUnscoped,
    /// A gateway sends a corrected call with the same idempotency key as the call that failed.
    KeyOutlivesFailure,
    /// A node saves its state without flushing its history of grants.
    HistoryNotFlushed = "history-not-flushed",
    /// Every expiry is attributed to the stall limit.
    ExpiryAsStall = "expiry-as-stall",
    /// The leader acknowledges a new root key, and keeps the old one.
    OldRootKept = "old-root-kept",
}

thread_local! {
    static ON_THIS_THREAD: Cell<Option<Bug>> = const { Cell::new(None) };
}

impl Bug {
    /// Plants the bug for a simulation, which runs all its nodes on one thread.
    pub fn plant_on_this_thread(self) {
        ON_THIS_THREAD.set(Some(self));
    }

    /// Whether this process or thread has the bug.
    #[must_use]
    pub fn is_planted(self) -> bool {
        static CHOSEN: LazyLock<Option<Bug>> = LazyLock::new(|| {
            let chosen = std::env::var(VARIABLE).ok()?;
            let found = Bug::NAMED.iter().find(|(_, name)| *name == chosen);
            found.map(|(bug, _)| *bug)
        });
        ON_THIS_THREAD.get().or(*CHOSEN) == Some(self)
    }
}
