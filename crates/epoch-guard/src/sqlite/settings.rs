//! The bounds of a SQLite guard.

use crate::sqlite_format::{INTENT_AGE_MS_MAX, OUTCOME_BYTES_MAX, REFUSALS_MAX};

/// How many intents are kept per scope by default: all, for their lifetime.
pub(super) const INTENTS_PER_SCOPE_MAX: u64 = i64::MAX.unsigned_abs();
/// How long to wait for a busy database by default, in milliseconds.
pub(super) const BUSY_TIMEOUT_MS: u32 = 5_000;

/// The bounds of a guard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqliteSettings {
    /// How long an intent is replayed, in milliseconds. A later retry counts as a new action.
    ///
    /// If this field has its default, the guard follows the file's lifetime, which
    /// [`SqliteGuard::set_intent_age`](super::SqliteGuard::set_intent_age) sets. If this field has
    /// another value, and that value is longer than the file's lifetime, the guard raises the
    /// file's lifetime to match. The guard never shortens the file's lifetime. A shorter value
    /// applies only to the scopes that this guard writes, and only while the file has the default
    /// lifetime.
    pub intent_age_ms_max: u64,
    /// The most intents that are kept per scope, at least 1. Beyond this limit, the oldest intents
    /// are deleted even within their lifetime, and a retry of such an intent runs again.
    pub intents_per_scope_max: u64,
    /// Longest outcome a write may return, in bytes: it is stored for replays.
    pub outcome_bytes_max: usize,
    /// The maximum number of refusals to keep. The oldest are deleted first.
    pub refusals_max: u64,
    /// How long to wait for another writer, in milliseconds. The guard sets it on each connection
    /// that it is given.
    pub busy_timeout_ms: u32,
}

impl Default for SqliteSettings {
    fn default() -> Self {
        Self {
            intent_age_ms_max: INTENT_AGE_MS_MAX,
            intents_per_scope_max: INTENTS_PER_SCOPE_MAX,
            outcome_bytes_max: OUTCOME_BYTES_MAX,
            refusals_max: REFUSALS_MAX,
            busy_timeout_ms: BUSY_TIMEOUT_MS,
        }
    }
}
