//! A guarded write.

use epoch_core::{Certificate, Intent, IntentId, PayloadDigest, Scope};

use crate::document::Action;

/// One guarded write.
#[derive(Debug, Clone, Copy)]
pub struct Write<'a> {
    /// The scope that the objects belong to.
    pub scope: &'a Scope,
    /// The writer's certificate. It may expire during a long upload: only the fence decides.
    pub certificate: &'a Certificate,
    /// Names the action, so that a second call with the same keys and contents changes nothing.
    pub intent: Option<&'a IntentId>,
    /// The scope's revision that the write is based on.
    pub expected_revision: Option<u64>,
}

impl Write<'_> {
    pub(super) fn action(&self, payload: &str) -> Action {
        let payload = PayloadDigest::of(payload.as_bytes());
        Action::Write {
            intent: self.intent.cloned().map(|id| Intent { id, payload }),
            expected_revision: self.expected_revision,
        }
    }
}
