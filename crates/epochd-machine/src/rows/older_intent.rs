//! The named intents that later writes have pushed out of their record's row.
//!
//! Invariant: a named intent is replayed until its lifetime or its record ends, however many writes
//! follow. If there is no room to keep it, the write that would push it out is refused.
//!
//! An expired record's rows are removed in bounded batches, so some may outlive it. They then count
//! for nothing: a later record of the scope accepts only revisions from its own first older intent on.

use epoch_core::{Epoch, Principal, RequestId, Scope};

use crate::map::{OrdMap, OrdSet};
use crate::{
    DoneIntent, Format, IntentDigest, LoadError, Loader, RowHasher, RowKind, Rule, ScopeRecord,
    State, TableIndex, keyed_row, stored_struct,
};

/// What the size limits charge for a row, besides its scope's name.
pub(crate) const ROW_BYTES: usize = 104;

/// The revisions of the first and the last intent that have left a record's row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OlderIntents {
    pub(crate) first: Epoch,
    pub(crate) last: Epoch,
}

stored_struct!(OlderIntents as OlderIntents { first, last });

impl OlderIntents {
    /// Returns what a record knows of its older intents once `added` has left its row too.
    pub(crate) fn after(before: Option<Self>, added: Option<&OlderIntentRow>) -> Option<Self> {
        let Some(last) = added.map(|row| row.done.revision) else {
            return before;
        };
        let first = before.map_or(last, |before| before.first);
        Some(Self { first, last })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OlderIntentRow {
    pub(crate) scope: Scope,
    pub(crate) done: DoneIntent,
    /// The principal against whose limit the row counts.
    pub(crate) owner: Option<Principal>,
}

stored_struct!(OlderIntentRow as OlderIntentRow { scope, done, owner });

impl OlderIntentRow {
    pub(crate) fn key(&self) -> (Scope, [u8; 16]) {
        (self.scope.clone(), self.done.intent.id)
    }

    /// The row's size, as the limits on records count it.
    pub(crate) fn bytes(&self) -> usize {
        ROW_BYTES + self.scope.as_str().len()
    }
}

impl RowKind for OlderIntentRow {
    keyed_row!(OlderIntentRow, |row| -> (Scope, [u8; 16]) { row.key() });
    type Index = OlderIntentIndex;
    const SURVIVES_RESTORE: bool = true;

    fn key_bytes((scope, id): &Self::Key) -> Vec<u8> {
        [&[6, 19], scope.as_str().as_bytes(), &[0], id].concat()
    }

    fn hash(&self, _key: &Self::Key, hasher: &mut RowHasher) {
        let done = &self.done;
        hasher.bytes(&[4, 19]).text(self.scope.as_str());
        hasher.bytes(&done.intent.id).bytes(&done.intent.payload);
        hasher.u64(done.revision.get()).flag(done.had_effect);
        let request_id = done.request_id.map_or(0, RequestId::get);
        hasher.flag(done.is_call_id).u64(request_id);
        hasher.principal(self.owner.as_ref());
    }

    fn load(self, key: Self::Key, loader: &mut Loader) -> Result<(), LoadError> {
        loader.state.rows.older_intents.put_new(key, self)
    }

    fn format(&self) -> Format {
        Rule::LASTING_INTENTS.since
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct OlderIntentIndex {
    /// The rows by the end of their lifetime.
    ends: OrdSet<(u64, (Scope, [u8; 16]))>,
    pub(crate) bytes: usize,
    /// Owners without rows have no entry.
    by_owner: OrdMap<Option<Principal>, usize>,
}

impl OlderIntentIndex {
    pub(crate) fn bytes_of(&self, owner: &Option<Principal>) -> usize {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }
}

impl TableIndex<OlderIntentRow> for OlderIntentIndex {
    fn add(&mut self, key: &(Scope, [u8; 16]), row: &OlderIntentRow) {
        self.ends.insert((row.done.end_ms(), key.clone()));
        self.bytes += row.bytes();
        let owned = self.bytes_of(&row.owner) + row.bytes();
        self.by_owner.insert(row.owner.clone(), owned);
    }

    fn remove(&mut self, key: &(Scope, [u8; 16]), row: &OlderIntentRow) {
        self.ends.remove(&(row.done.end_ms(), key.clone()));
        self.bytes -= row.bytes();
        match self.bytes_of(&row.owner) - row.bytes() {
            0 => self.by_owner.remove(&row.owner),
            left => self.by_owner.insert(row.owner.clone(), left),
        };
    }
}

impl State {
    /// Finds an intent with the id of `intent` that has left the row of `record`, and is still
    /// replayed.
    pub(crate) fn older_intent(
        &self,
        scope: &Scope,
        record: &ScopeRecord,
        intent: IntentDigest,
    ) -> Option<DoneIntent> {
        let first = record.older?.first;
        let row = self.rows.older_intents.get(&(scope.clone(), intent.id))?;
        Some(row.done).filter(|done| done.revision >= first && self.now_ms < done.end_ms())
    }

    /// Removes one of a scope's rows, and returns its size. Returns `None` if it has none.
    pub(crate) fn forget_an_older_intent(&mut self, scope: &Scope) -> Option<usize> {
        let intents = &mut self.rows.older_intents;
        let (key, _) = intents.iter_from(|(of, _)| of >= scope).next()?;
        let key = Some(key.clone()).filter(|(of, _)| of == scope)?;
        intents.remove(&key).map(|row| row.bytes())
    }

    /// Removes up to `most` rows whose lifetime is over.
    pub(crate) fn forget_older_intents(&mut self, most: usize) {
        let intents = &mut self.rows.older_intents;
        for _ in 0..most {
            let oldest = intents.index.ends.first().cloned();
            match oldest.filter(|(end_ms, _)| *end_ms <= self.now_ms) {
                Some((_, key)) => intents.remove(&key),
                None => return,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, epoch, principal, scope};

    #[test]
    fn the_stored_form_never_changes() {
        let done = DoneIntent {
            intent: IntentDigest::of(&"start".parse().unwrap(), None),
            revision: epoch(1),
            had_effect: true,
            is_call_id: false,
            request_id: None,
        };
        let row = OlderIntentRow {
            scope: scope("a"),
            done,
            owner: Some(principal("p")),
        };
        assert_row(
            &AnyRow::OlderIntent(row.key(), row),
            "c201390a016112310a240a10cced28c6dc3f99c2396a5eaad732bf6b12106e340b9cffb37a989ca5\
             44e6bb780a2c108180808a978ca30318011a0170",
            "06136100cced28c6dc3f99c2396a5eaad732bf6b",
            "224382a1d8f8a208df9a4cb959a55e27",
        );
    }
}
