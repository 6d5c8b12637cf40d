//! Events for the unit tests of this crate and of those above it.

use epoch_core::{Cursor, Epoch, Scope};
use epochd_machine::{GrantEvent, GrantEventKind};

/// A grant of `scope`, whose epoch is its log index.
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
        from: None,
    }
}
