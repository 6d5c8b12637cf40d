//! This table remembers the recent calls that both open a session and acquire a scope.
//!
//! Invariant: such a call tries to acquire its scope at most once. A duplicate can arrive after the
//! session has ended, and then opens a new session. If the duplicate acquired the scope too, one
//! call would yield two epochs, and the scope would be held for a TTL by a session that nobody
//! knows.
//!
//! Each call carries the time of its first try. The call may acquire only while that time is close
//! to replicated time, which never goes back. So the call's row is needed only for that long.

use epoch_core::OpenId;

use crate::map::{Direct, MapKey};
use crate::{
    DecodeError, Format, LoadError, Loader, RowHasher, RowKind, Rule, State, Stored as _, field,
    proto,
};

/// How far a call's first try may lie from replicated time, in milliseconds. It covers the error of a
/// caller's clock, and its retries during an election.
pub const FIRST_SENT_WITHIN_MS: u64 = 10_000;
/// The most calls that are remembered. This bounds memory, and is far above the number of calls
/// that a cluster can commit during the time for which one call must be remembered.
const RECENT_OPENS_MAX: usize = if cfg!(test) { 4 } else { 2_000_000 };

/// Identifies one call, with all its retries. Keys sort oldest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecentOpenKey {
    pub(crate) first_sent_ms: u64,
    pub(crate) open_id: OpenId,
}

impl MapKey for RecentOpenKey {
    type Search = Direct;
}

impl RecentOpenKey {
    fn is_too_old(&self, now_ms: u64) -> bool {
        self.first_sent_ms < now_ms.saturating_sub(FIRST_SENT_WITHIN_MS)
    }
}

/// Records that a call has already tried to acquire its scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecentOpenRow;

impl RowKind for RecentOpenRow {
    type Key = RecentOpenKey;
    type Message = proto::RecentOpenRow;
    type Index = ();
    const SURVIVES_RESTORE: bool = false;

    fn to_message(&self, key: &RecentOpenKey) -> proto::RecentOpenRow {
        proto::RecentOpenRow {
            first_sent_ms: key.first_sent_ms,
            open_id: key.open_id.store(),
        }
    }

    fn from_message(row: proto::RecentOpenRow) -> Result<(RecentOpenKey, Self), DecodeError> {
        let key = RecentOpenKey {
            first_sent_ms: row.first_sent_ms,
            open_id: field!(row.open_id),
        };
        Ok((key, Self))
    }

    fn key_bytes(key: &RecentOpenKey) -> Vec<u8> {
        let time = key.first_sent_ms.to_be_bytes();
        [&[6, 17][..], &time, key.open_id.0.as_bytes()].concat()
    }

    fn hash(&self, key: &RecentOpenKey, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 17]).u64(key.first_sent_ms);
        hasher.bytes(key.open_id.0.as_bytes());
    }

    fn load(self, key: RecentOpenKey, loader: &mut Loader) -> Result<(), LoadError> {
        let opens = &mut loader.state.rows.recent_opens;
        LoadError::unless(opens.len() < RECENT_OPENS_MAX, "too many recent opens")?;
        opens.put_new(key, self)
    }

    fn format(&self) -> Format {
        Rule::OPEN_AND_ACQUIRE.since
    }
}

impl State {
    /// Records the call, and returns whether it may try to acquire its scope. Returns true at most
    /// once for each call.
    pub(crate) fn take_first_try(&mut self, call: RecentOpenKey) -> bool {
        let is_near = call.first_sent_ms.abs_diff(self.now_ms) <= FIRST_SENT_WITHIN_MS;
        let opens = &mut self.rows.recent_opens;
        is_near && opens.len() < RECENT_OPENS_MAX && opens.put(call, RecentOpenRow).is_none()
    }

    /// Removes up to `most` rows of calls that are too old to acquire.
    pub(crate) fn forget_old_opens(&mut self, most: usize) {
        let opens = &mut self.rows.recent_opens;
        for _ in 0..most {
            let oldest = opens.keys().next().copied();
            match oldest.filter(|call| call.is_too_old(self.now_ms)) {
                Some(call) => opens.remove(&call),
                None => return,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, session};

    #[test]
    fn the_stored_form_never_changes() {
        let key = RecentOpenKey {
            first_sent_ms: 5,
            open_id: session().open_id,
        };
        let row = AnyRow::RecentOpen(key, RecentOpenRow);
        AnyRow::decode(&row.encode(), Format::THIRD).unwrap_err();
        assert_row(
            &row,
            "b201140805121000000000000000000000000000000007",
            "0611000000000000000500000000000000000000000000000007",
            "292b4d5b3474d5897c945755a7ac3572",
        );
    }
}
