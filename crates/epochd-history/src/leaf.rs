//! The leaves of the log.
//!
//! Invariant: a leaf's bytes never change. An auditor encodes each archived leaf again to hash it,
//! so other bytes would fail every earlier archive. Nodes of two versions would also diverge,
//! because the tree's edge is part of the replicated state.
//!
//! The bytes are postcard's wire format, which is positional. So never reorder or change fields or
//! variants: a new format may only append variants.

use std::borrow::Cow;

use epoch_core::Position;
use epoch_core::epoch_time::ms_of;
use serde::{Deserialize, Serialize};

/// One leaf. Times are the cluster's, in milliseconds since 1970, and never go back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Leaf<'a> {
    /// The first leaf of every log. Grants that are held at this point have no `Granted` leaf.
    Begun {
        /// When the log began.
        time_ms: u64,
        /// The backup that the log continues, if it began with a restore.
        backup: Option<BackupEnd>,
    },
    /// A grant began.
    Granted {
        /// When the grant began.
        time_ms: u64,
        /// The grant.
        #[serde(borrow)]
        grant: LoggedGrant<'a>,
    },
    /// A grant ended.
    #[serde(borrow)]
    Ended(EndedGrant<'a>),
}

/// Where the log of a restored backup ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupEnd {
    /// The name of the backup's log.
    pub origin: String,
    /// How many leaves the backup's log had.
    pub size: u64,
    /// The root hash of the backup's log, in base64.
    pub root: String,
    /// The backup's time.
    pub time_ms: u64,
}

/// A grant as the log has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoggedGrant<'a> {
    /// The scope.
    #[serde(borrow)]
    pub scope: Cow<'a, str>,
    /// The epoch.
    pub epoch: u64,
    /// The holder. It is empty for the epoch that a revoke issues, which ends at once and has no
    /// `Granted` leaf.
    #[serde(borrow)]
    pub holder: Cow<'a, str>,
    /// Who opened the session; empty if unknown.
    #[serde(borrow)]
    pub principal: Cow<'a, str>,
    /// The acquire's metadata.
    #[serde(borrow)]
    pub metadata: Cow<'a, str>,
    /// The grant's position in the Raft log, as its certificates state it.
    #[serde(with = "StoredPosition")]
    pub position: Position,
}

/// The stored form of a position. It is a separate type so that it never changes.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Position", deny_unknown_fields)]
struct StoredPosition {
    group: u32,
    term: u64,
    leader: u64,
    index: u64,
    offset: u32,
}

/// The end of a grant. It repeats the grant, whose start may have been pruned long ago.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EndedGrant<'a> {
    /// When the grant ended.
    pub time_ms: u64,
    /// The grant.
    #[serde(borrow)]
    pub grant: LoggedGrant<'a>,
    /// Why the grant ended.
    pub cause: Cause,
    /// The principal that revoked the grant, if known. If a higher attempt of the holder's task
    /// replaced the grant, this is that attempt's number. Otherwise it is empty.
    #[serde(borrow)]
    pub by: Cow<'a, str>,
}

/// Why a grant ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The holder released the grant.
    Released,
    /// The holder closed the session.
    Closed,
    /// No keepalive arrived within the TTL.
    Ttl,
    /// Keepalives arrived, but reported no progress within the stall limit.
    StallLimit,
    /// The holder gave the grant to another session.
    Transferred,
    /// An operator revoked the grant.
    Revoked,
    /// The grant was held in a backup that was restored.
    Restore,
    /// The holder had the grant reissued under the next epoch.
    Reissued,
    /// The grant went to a waiter whose caller never came back.
    Unclaimed,
    /// A higher attempt of the holder's task began. This cause exists from format 4 on.
    Replaced,
}

impl Cause {
    /// The cause's public name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::Closed => "closed",
            Self::Ttl => "ttl",
            Self::StallLimit => "stall_limit",
            Self::Transferred => "transferred",
            Self::Revoked => "revoked",
            Self::Restore => "restore",
            Self::Reissued => "reissued",
            Self::Unclaimed => "unclaimed",
            Self::Replaced => "replaced",
        }
    }
}

/// Returns the time at which an epoch was granted, capped at `granted_by_ms`. The time is read from the
/// epoch itself. An epoch's time is ahead of the real time only if its scope was granted more than
/// 1,024 times in one millisecond.
#[must_use]
pub fn start_ms(epoch: u64, granted_by_ms: u64) -> u64 {
    // Subtract 1, because a millisecond's first epoch is its floor plus 1, and its last epoch
    // equals the next floor.
    ms_of(epoch.saturating_sub(1)).min(granted_by_ms)
}

impl<'a> Leaf<'a> {
    /// When the leaf's event happened.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        match self {
            Self::Begun { time_ms, .. }
            | Self::Granted { time_ms, .. }
            | Self::Ended(EndedGrant { time_ms, .. }) => *time_ms,
        }
    }

    /// Appends the leaf to `bytes`.
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        // Encoding cannot fail for these types, nor can writing to a vector.
        drop(postcard::to_extend(self, bytes));
    }

    /// Reads a leaf. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(encoded: &'a [u8]) -> Option<Self> {
        postcard::from_bytes_exact(encoded).ok()
    }
}
