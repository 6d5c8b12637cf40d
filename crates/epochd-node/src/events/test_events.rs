//! This file builds events for unit tests, both in this crate and in the crates that depend on it.

use epoch_core::{Cursor, Epoch, Scope};
use epochd_machine::{GrantEvent, GrantEventKind, Metadata};

/// Builds the event of a grant of `scope`. The grant's epoch equals its log index.
#[allow(clippy::unwrap_used, reason = "only tests call it")]
pub fn grant_event(scope: &str, index: u64, offset: u32) -> GrantEvent {
    GrantEvent {
        cursor: Cursor { index, offset },
        time_ms: 1,
        kind: GrantEventKind::Granted,
        scope: Scope::parse(scope).unwrap(),
        epoch: Epoch::new(index).unwrap(),
        ended: None,
        cause: None,
        replaced_by: None,
        request_id: None,
        who: None,
        metadata: Metadata::default(),
        ended_for: None,
        from: None,
    }
}
