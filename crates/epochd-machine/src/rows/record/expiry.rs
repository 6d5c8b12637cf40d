//! This file decides when records and their intents expire, and removes their rows.
//!
//! **Invariant: each lookup decides whether a record has expired.** The record's row is removed
//! later, in bounded batches. The time of that removal affects no outcome, except whether a size
//! limit is reached.
//!
//! **Invariant: a row is removed only once time has passed its revision,** so revisions never
//! repeat.

use std::ops::RangeInclusive;

use epoch_core::epoch_time::ms_of;
use epoch_core::{Epoch, Scope};

use super::{DoneIntent, INTENT_KEPT_MS, ScopeRecord};
use crate::{Rule, State, stored_value};

const TTL_MS: RangeInclusive<u64> = 1_000..=365 * 24 * 3_600 * 1_000;
/// The bounds of the pause between two tries to remove an expired record that a grant still keeps.
/// The pause doubles with each try. The alternative, removing the record when the grant ends, would
/// add a lookup to every release.
const POSTPONED_MS_MIN: u64 = 1_000;
const POSTPONED_MS_MAX: u64 = 600_000;

/// A record's lifetime: from 1 s to 365 days.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordTtl(u64);

/// A lifetime out of bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it must be from 1 s to 365 days; leave it out for a record that never expires")]
pub struct RecordTtlError;

impl RecordTtl {
    /// Checks the range.
    ///
    /// # Errors
    /// Fails if the value is out of range.
    pub fn from_ms(ms: u64) -> Result<Self, RecordTtlError> {
        TTL_MS
            .contains(&ms)
            .then_some(Self(ms))
            .ok_or(RecordTtlError)
    }

    /// The duration in milliseconds.
    #[must_use]
    pub fn ms(self) -> u64 {
        self.0
    }
}

stored_value!(RecordTtl as u64, |ttl| ttl.ms(), |ms| Self::from_ms(ms));

impl DoneIntent {
    /// When the intent is forgotten. From this time on, the same intent id takes effect again.
    pub(crate) fn end_ms(&self) -> u64 {
        ms_of(self.revision.get()) + INTENT_KEPT_MS
    }
}

impl ScopeRecord {
    /// The time of the last write or deletion.
    #[must_use]
    pub fn written_ms(&self) -> u64 {
        ms_of(self.revision.get())
    }

    /// When the record ceases to exist. A record with a value lasts until its TTL is over. A
    /// deleted record lasts until it has no intent left that a later grant could repeat, or until
    /// its TTL is over if that is sooner.
    fn end_ms(&self) -> Option<u64> {
        if self.value.is_some() {
            return self.expires_ms;
        }
        let last_named = self.intents.iter().rfind(|done| !done.is_call_id);
        let last_named = last_named.map(|done| done.revision);
        let needed_until_ms = match last_named.or(self.older.map(|older| older.last)) {
            Some(revision) => ms_of(revision.get()) + INTENT_KEPT_MS,
            None => self.written_ms(),
        };
        Some(needed_until_ms.min(self.expires_ms.unwrap_or(u64::MAX)))
    }

    pub(super) fn removal_due_ms(&self) -> Option<u64> {
        let due_ms = self.postponed_to_ms.or(self.end_ms())?;
        Some(due_ms.max(self.written_ms() + POSTPONED_MS_MIN))
    }
}

impl State {
    /// Whether `record` is gone at `time_ms`. A record never vanishes while it is in use: a grant
    /// that began before the record expired keeps the record alive, and so do that grant's
    /// reissues. Grants that begin later do not, so an expired record never comes back.
    #[must_use]
    pub fn has_expired(&self, scope: &Scope, record: &ScopeRecord, time_ms: u64) -> bool {
        let Some(end_ms) = record.end_ms().filter(|end_ms| *end_ms <= time_ms) else {
            return false;
        };
        let held = self
            .rows
            .scopes
            .get(scope)
            .filter(|row| row.held().is_some());
        let is_kept = held.is_some_and(|row| {
            row.epoch == record.epoch
                || Some(row.epoch) == record.kept_for
                || ms_of(row.epoch.get()) < end_ms
        });
        !is_kept && self.follows(Rule::RECORD_LIFETIMES)
    }

    /// If the current grant is keeping an expired record alive, lets the reissued grant `epoch`
    /// keep it alive too. Call this before the reissue.
    pub(crate) fn keep_record_for(&mut self, scope: &Scope, epoch: Epoch) {
        let has_ended = |record: &&ScopeRecord| {
            let end_ms = record.end_ms();
            end_ms.is_some_and(|end_ms| end_ms <= ms_of(epoch.get()))
        };
        if self.follows(Rule::REISSUE_KEEPS_RECORD)
            && let Some(mut record) = self.record(scope).filter(has_ended).cloned()
        {
            record.kept_for = Some(epoch);
            self.rows.records.put(scope.clone(), record);
        }
    }

    /// Returns the earliest time at which a record is due for removal.
    #[must_use]
    pub fn record_removal_due_ms(&self) -> Option<u64> {
        let (due_ms, _) = self.rows.records.index.due.first()?;
        self.follows(Rule::RECORD_LIFETIMES).then_some(*due_ms)
    }

    /// Handles up to `most` of the records whose removal is due.
    pub(crate) fn forget_records(&mut self, most: usize) {
        for _ in 0..most {
            let handled = match self.follows(Rule::RECORD_LIFETIMES) {
                true => self.remove_or_postpone_next(),
                // A format without lifetimes has no owners either.
                false => {
                    let before_ms = self.now_ms.saturating_sub(INTENT_KEPT_MS);
                    self.forget_oldest_deleted(&None, before_ms).map(drop)
                }
            };
            if handled.is_none() {
                return;
            }
        }
    }

    /// Removes or postpones the next record that is due. Its older intents go first, one in each
    /// call. Returns `None` if no record is due.
    fn remove_or_postpone_next(&mut self) -> Option<()> {
        let next = self.rows.records.index.due.first();
        let (_, scope) = next.filter(|(due_ms, _)| *due_ms <= self.now_ms)?.clone();
        let Some(mut kept) = self.record(&scope).cloned() else {
            let removed = self.forget_an_older_intent(&scope).map(drop);
            return removed.or_else(|| self.rows.records.remove(&scope).map(drop));
        };
        let overdue_ms = self.now_ms.saturating_sub(kept.end_ms().unwrap_or(0));
        let pause_ms = overdue_ms.clamp(POSTPONED_MS_MIN, POSTPONED_MS_MAX);
        kept.postponed_to_ms = Some(self.now_ms.saturating_add(pause_ms));
        self.rows.records.put(scope, kept);
        Some(())
    }
}
