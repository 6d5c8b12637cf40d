//! A guarded write and its result.

use epoch_core::{Intent, Scope};

/// One guarded write. The database verifies the certificate, by its own clock.
#[derive(Debug, Clone, Copy)]
pub struct Write<'a> {
    /// The resource's scope. It must come from the resource's own mapping, never from the
    /// certificate.
    pub scope: &'a Scope,
    /// The certificate's token. A write without one is refused, and recorded.
    pub certificate: Option<&'a str>,
    /// The caller's intent. Without one, a retry writes a second time.
    pub intent: Option<&'a Intent>,
    /// The revision that the write is based on. `None` skips that check.
    pub expected_revision: Option<u64>,
}

/// A write that is admitted now, or that took effect before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admitted {
    /// What the business write returned. It is `None` when `admit` admits a new write. It is also
    /// `None` in a replay, if the intent's original transaction did not call `finish`.
    pub outcome: Option<Vec<u8>>,
    /// The scope's revision after the write: the number of writes admitted in the scope.
    pub revision: u64,
    /// True if the intent took effect before. The caller must not write again.
    pub replayed: bool,
}
