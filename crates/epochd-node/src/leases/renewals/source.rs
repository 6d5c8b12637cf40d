//! This file defines how followers identify the sender of renewals.

use std::time::Duration;

use epochd_machine::{Leadership, SessionKey};

/// A serving leader sends an update at least this often. Longer silence counts as time without a
/// leader.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(500);

/// The leader that sends updates, and the membership whose majority stores them. Ordered by
/// leadership, then by membership.
///
/// A majority of new voters need not overlap with one of earlier voters. So a change of members
/// makes a new source, and each voter gets the whole table again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RenewalSource {
    pub(crate) leadership: Leadership,
    /// The log index of the membership.
    pub(crate) membership: u64,
}

/// Sessions, and when each was renewed.
pub(crate) type RenewalTimes = Vec<(SessionKey, Duration)>;
