//! This file accounts for the room that records take, and computes each principal's limit.
//!
//! An owner that has no explicit limit may use half of the room that all other owners leave free.
//! So no tenant can fill the cluster, and a sole tenant can still use 256 MiB, which was the
//! cluster's whole limit before records had owners. All records without a principal count as
//! belonging to one owner.

use epoch_core::{Principal, Scope};

use super::ScopeRecord;
use crate::{CommandError, Format, Rule, State, epoch_rule};

const EARLIER_BYTES_MAX: usize = if cfg!(test) { 1 << 16 } else { 256 << 20 };

/// Returns the size limit of all records together, including their scopes and intents. It is 512
/// MiB, or 256 MiB without [`Rule::RECORD_OWNERS`].
#[must_use]
pub fn record_bytes_max(format: Format) -> usize {
    match Rule::RECORD_OWNERS.holds_at(format) {
        true => 2 * EARLIER_BYTES_MAX,
        false => EARLIER_BYTES_MAX,
    }
}

/// The room that some records take.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordUsage {
    /// The number of records, including deleted ones that are still remembered.
    pub rows: usize,
    /// The records' size, as the limits count it.
    pub bytes: usize,
    /// The part of `bytes` that deleted records take.
    pub deleted_bytes: usize,
}

impl RecordUsage {
    pub(super) fn of(scope: &Scope, record: &ScopeRecord) -> Self {
        let bytes = record.bytes(scope);
        let deleted_bytes = if record.value.is_none() { bytes } else { 0 };
        Self {
            rows: 1,
            bytes,
            deleted_bytes,
        }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            rows: self.rows + other.rows,
            bytes: self.bytes + other.bytes,
            deleted_bytes: self.deleted_bytes + other.deleted_bytes,
        }
    }

    pub(super) fn minus(self, other: Self) -> Self {
        Self {
            rows: self.rows - other.rows,
            bytes: self.bytes - other.bytes,
            deleted_bytes: self.deleted_bytes - other.deleted_bytes,
        }
    }

    fn live_bytes(self) -> usize {
        self.bytes - self.deleted_bytes
    }
}

impl State {
    /// The room that all records take, with their older intents.
    #[must_use]
    pub fn total_record_usage(&self) -> RecordUsage {
        let mut usage = self.rows.records.index.total;
        usage.bytes += self.rows.older_intents.index.bytes;
        usage
    }

    /// The room that one owner's records take, with their older intents.
    #[must_use]
    pub fn record_usage(&self, owner: &Option<Principal>) -> RecordUsage {
        let mut usage = self.rows.records.index.usage_of(owner);
        usage.bytes += self.older_intent_bytes(owner);
        usage
    }

    /// The part of an owner's usage that intents take which have left their record's row.
    #[must_use]
    pub fn older_intent_bytes(&self, owner: &Option<Principal>) -> usize {
        self.rows.older_intents.index.bytes_of(owner)
    }

    /// The owners that have records.
    pub fn record_owners(&self) -> impl Iterator<Item = &Option<Principal>> {
        self.rows.records.index.by_owner.keys()
    }

    /// Returns the bytes that an owner's records may take now, under [`Rule::RECORD_OWNERS`].
    #[must_use]
    pub fn record_limit(&self, owner: &Option<Principal>) -> usize {
        let left = self.left_by_others(owner);
        match owner
            .as_ref()
            .and_then(|principal| self.limits(principal).record_bytes)
        {
            Some(limit) => usize::try_from(limit).map_or(left, |limit| limit.min(left)),
            None => left / 2,
        }
    }

    fn left_by_others(&self, owner: &Option<Principal>) -> usize {
        let others = self.total_record_usage().bytes - self.record_usage(owner).bytes;
        record_bytes_max(self.format()).saturating_sub(others)
    }

    /// Stores a record if there is room for it, and sets its owner.
    pub(crate) fn store_record(
        &mut self,
        scope: &Scope,
        mut record: ScopeRecord,
        writer: Option<Principal>,
    ) -> Result<(), CommandError> {
        let bytes = record.bytes(scope);
        let scope = self.interned(scope);
        if !self.follows(Rule::RECORD_OWNERS) {
            let growth =
                bytes.saturating_sub(self.record(&scope).map_or(0, |old| old.bytes(&scope)));
            if growth > 0 && self.total_record_usage().bytes + growth > EARLIER_BYTES_MAX {
                return Err(CommandError::RecordLimit);
            }
            self.rows.records.put(scope, record);
            return Ok(());
        }
        let owner = self.owner_with_room(&scope, &record, writer)?;
        record.owner.clone_from(&owner);
        self.rows.records.put(scope, record);
        // Free up to twice the record's size, so that an owner above its limit gets back under it
        // in bounded steps.
        self.make_room(&owner, 2 * bytes);
        Ok(())
    }

    /// Chooses the owner against whose limit a record counts, normally its writer. In two cases the
    /// record stays with its previous owner: a delete, and a write that does not grow the record
    /// while its writer has no room. Neither is ever refused.
    fn owner_with_room(
        &self,
        scope: &Scope,
        record: &ScopeRecord,
        writer: Option<Principal>,
    ) -> Result<Option<Principal>, CommandError> {
        let old = self.rows.records.get(scope);
        if record.value.is_none() {
            return Ok(old.map_or(writer, |old| old.owner.clone()));
        }
        let old = old.filter(|old| old.value.is_some());
        let own = old.filter(|old| old.owner == writer);
        let freed = own.map_or(0, |old| old.bytes(scope));
        match (
            self.check_record_room(&writer, record.bytes(scope), freed),
            old,
        ) {
            (Ok(()), _) => Ok(writer),
            (Err(_), Some(old)) if record.bytes(scope) <= old.bytes(scope) => Ok(old.owner.clone()),
            (Err(error), _) => Err(error),
        }
    }

    /// Checks that an owner has room for `added` bytes in place of `freed` bytes.
    pub(crate) fn check_record_room(
        &self,
        owner: &Option<Principal>,
        added: usize,
        freed: usize,
    ) -> Result<(), CommandError> {
        let needed = self.record_usage(owner).live_bytes() + added - freed;
        let bytes_max = self.record_limit(owner);
        if needed <= bytes_max || self.has_deleted_intents(owner) {
            Ok(())
        } else if owner.is_none() || needed > self.left_by_others(owner) {
            Err(CommandError::RecordLimit)
        } else {
            Err(CommandError::PrincipalRecordLimit { bytes_max })
        }
    }

    /// Whether a part of an owner's usage may be the older intents of deleted records. Their size is
    /// not known. But until they are gone, each write frees more than it adds.
    #[must_use]
    pub fn has_deleted_intents(&self, owner: &Option<Principal>) -> bool {
        let deleted = &self.rows.records.index.deleted_with_older;
        let first = deleted.iter_from(|(of, _)| of >= owner).next();
        first.is_some_and(|(of, _)| of == owner)
    }

    /// While an owner is above its limit, forgets its oldest deleted records, until roughly
    /// `bytes_max` bytes are freed. Otherwise deletes, which are never refused, could fill the
    /// memory.
    fn make_room(&mut self, owner: &Option<Principal>, bytes_max: usize) {
        let limit = self.record_limit(owner);
        let mut freed = 0;
        while freed < bytes_max
            && self.record_usage(owner).bytes > limit
            && let Some(bytes) = self.forget_oldest_deleted(owner, self.now_ms)
        {
            freed += bytes;
        }
    }

    /// Removes an owner's oldest deleted record, if it is from before `time_ms`. Its older intents go
    /// first, one in each call. Returns the size of what it has removed.
    pub(super) fn forget_oldest_deleted(
        &mut self,
        owner: &Option<Principal>,
        time_ms: u64,
    ) -> Option<usize> {
        let deleted = &self.rows.records.index.deleted;
        let (of, revision, scope) = deleted.iter_from(|(of, ..)| of >= owner).next()?.clone();
        if of != *owner || !epoch_rule::forgettable(revision, time_ms) {
            return None;
        }
        if let Some(bytes) = self.forget_an_older_intent(&scope) {
            return Some(bytes);
        }
        let record = self.rows.records.remove(&scope)?;
        self.forget_write(&scope, record.epoch, record.last_request_id());
        Some(record.bytes(&scope))
    }
}
