//! Records: one small value for each scope, which only its current holder can write.

use std::fmt;
use std::sync::Arc;

use epoch_core::{Epoch, IntentId, PayloadDigest, Scope};

use crate::map::OrdSet;
use crate::{
    DecodeError, LoadError, Loader, RowHasher, RowKind, State, Stored, TableIndex, field, invalid,
    proto, stored_struct, stored_value,
};

/// Longest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 4_096;
/// The latest intents kept for each scope.
pub const INTENTS_KEPT: usize = 16;
/// How long a deleted record's intents are kept, in milliseconds of replicated time: 7 days.
pub const REMOVED_KEPT_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// Most bytes of all records, with their scopes and intents: 256 MiB.
pub const RECORD_BYTES_MAX: usize = if cfg!(test) { 1 << 16 } else { 256 << 20 };
/// What that bound counts for each row and each intent.
const ROW_BYTES: usize = 64;
const INTENT_BYTES: usize = 40;

/// A record's value: at most 4 KiB.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Value(Arc<[u8]>);

/// A value out of bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it has {0} bytes; at most {VALUE_BYTES_MAX}")]
pub struct ValueError(pub usize);

impl Value {
    /// Checks the length.
    ///
    /// # Errors
    /// Above 4 KiB.
    pub fn new(bytes: &[u8]) -> Result<Self, ValueError> {
        if bytes.len() > VALUE_BYTES_MAX {
            return Err(ValueError(bytes.len()));
        }
        Ok(Self(bytes.into()))
    }

    /// The bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Value({} bytes)", self.0.len())
    }
}

stored_value!(Value as Vec<u8>, |value| value.0.to_vec(), |bytes| {
    Self::new(&bytes)
});

/// An intent as a record keeps it: the first 16 bytes of the SHA-256 of each part, so that rows stay
/// small however long the clients' ids are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct IntentDigest {
    /// Of the intent id.
    pub id: [u8; 16],
    /// Of the action: 1 and the value for a write, 0 for a delete.
    pub payload: [u8; 16],
}

impl IntentDigest {
    /// For an action that writes `value`, or deletes the record.
    #[must_use]
    pub fn of(id: &IntentId, value: Option<&Value>) -> Self {
        let half = |bytes: &[u8]| {
            PayloadDigest::of(bytes)
                .0
                .first_chunk()
                .copied()
                .unwrap_or_default()
        };
        let action = [
            &[u8::from(value.is_some())][..],
            value.map_or(&[], Value::as_bytes),
        ];
        Self {
            id: half(id.as_str().as_bytes()),
            payload: half(&action.concat()),
        }
    }
}

stored_struct!(IntentDigest as Intent { id, payload });

/// An intent that has taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DoneIntent {
    pub(crate) intent: IntentDigest,
    /// The resulting revision.
    pub(crate) revision: Epoch,
    /// False for a delete that found no value.
    pub(crate) had_effect: bool,
}

stored_struct!(DoneIntent as DoneIntent { intent, revision, had_effect });

/// A scope's record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScopeRecord {
    /// It follows the epoch rule, so a deleted record never comes back with a lower one.
    pub revision: Epoch,
    /// `None` once deleted. The row then stays for [`REMOVED_KEPT_MS`], to recognise retries.
    pub value: Option<Value>,
    /// The epoch of the grant that last wrote or deleted it.
    pub epoch: Epoch,
    /// Oldest first.
    pub(crate) intents: Arc<[DoneIntent]>,
}

impl ScopeRecord {
    /// What [`RECORD_BYTES_MAX`] counts.
    pub(crate) fn bytes(&self, scope: &Scope) -> usize {
        let value = self.value.as_ref().map_or(0, |value| value.0.len());
        ROW_BYTES + scope.as_str().len() + value + self.intents.len() * INTENT_BYTES
    }

    /// The revision that a caller must expect: 0 while there is no value.
    #[must_use]
    pub fn expected(&self) -> u64 {
        self.value.as_ref().map_or(0, |_| self.revision.get())
    }
}

impl RowKind for ScopeRecord {
    type Key = Scope;
    type Message = proto::RecordRow;
    type Index = RecordIndex;
    const SURVIVES_RESTORE: bool = true;

    fn to_message(&self, scope: &Scope) -> proto::RecordRow {
        proto::RecordRow {
            scope: scope.store(),
            revision: self.revision.get(),
            value: self.value.store(),
            epoch: self.epoch.get(),
            intents: self.intents.iter().map(Stored::store).collect(),
        }
    }

    fn from_message(row: proto::RecordRow) -> Result<(Scope, Self), DecodeError> {
        let intents: Vec<DoneIntent> = field!(row.intents);
        if intents.len() > INTENTS_KEPT {
            return Err(invalid("too many intents"));
        }
        let record = Self {
            revision: field!(row.revision),
            value: field!(row.value),
            epoch: field!(row.epoch),
            intents: intents.into(),
        };
        Ok((field!(row.scope), record))
    }

    fn key_bytes(scope: &Scope) -> Vec<u8> {
        [&[5], scope.as_str().as_bytes()].concat()
    }

    fn hash(&self, scope: &Scope, hasher: &mut RowHasher) {
        hasher
            .bytes(&[7])
            .text(scope.as_str())
            .u64(self.revision.get());
        hasher.u64(self.epoch.get()).flag(self.value.is_some());
        if let Some(Value(value)) = &self.value {
            hasher.length(value.len()).bytes(value);
        }
        hasher.length(self.intents.len());
        for done in self.intents.iter() {
            hasher.bytes(&done.intent.id).bytes(&done.intent.payload);
            hasher.u64(done.revision.get()).flag(done.had_effect);
        }
    }

    fn load(self, scope: Scope, loader: &mut Loader) -> Result<(), LoadError> {
        loader.state.rows.records.put_new(scope, self)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RecordIndex {
    /// Deleted records by revision, and so by time.
    pub(crate) deleted: OrdSet<(Epoch, Scope)>,
    /// What [`RECORD_BYTES_MAX`] counts.
    pub(crate) bytes: usize,
}

impl TableIndex<ScopeRecord> for RecordIndex {
    fn add(&mut self, scope: &Scope, record: &ScopeRecord) {
        self.bytes += record.bytes(scope);
        if record.value.is_none() {
            self.deleted.insert((record.revision, scope.clone()));
        }
    }

    fn remove(&mut self, scope: &Scope, record: &ScopeRecord) {
        self.bytes -= record.bytes(scope);
        self.deleted.remove(&(record.revision, scope.clone()));
    }
}

impl State {
    /// All records, also removed ones that still remember intents.
    pub fn records(&self) -> impl Iterator<Item = (&Scope, &ScopeRecord)> {
        self.rows.records.iter()
    }

    /// A scope's record, which may be a deleted one.
    #[must_use]
    pub fn record(&self, scope: &Scope) -> Option<&ScopeRecord> {
        self.rows.records.get(scope)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_fits, assert_invalid, assert_row, epoch, scope};

    pub(crate) fn sample() -> AnyRow {
        AnyRow::Record(scope("reports/held"), record(Some(b"value"), 1))
    }

    fn record(value: Option<&[u8]>, intents: usize) -> ScopeRecord {
        let revision = epoch(3);
        let id = [7; 16];
        let payload = [8; 16];
        let intent = IntentDigest { id, payload };
        ScopeRecord {
            revision,
            value: value.map(|bytes| Value::new(bytes).unwrap()),
            epoch: epoch(1),
            intents: vec![
                DoneIntent {
                    intent,
                    revision,
                    had_effect: true
                };
                intents
            ]
            .into(),
        }
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "2a5a0a0c7265706f7274732f68656c64108380808a978ca3031a0576616c7565208180808a978ca3\
             032a310a240a10070707070707070707070707070707071210080808080808080808080808080808\
             08108380808a978ca3031801",
            "057265706f7274732f68656c64",
            "5e4c6ac002470c5e9f986795d98a09c5",
        );
    }

    #[test]
    fn a_deleted_value_differs_from_an_empty_one() {
        assert_row(
            &AnyRow::Record(scope("a"), record(None, 0)),
            "2a150a0161108380808a978ca303208180808a978ca303",
            "0561",
            "beb507e66a103876563757b9022044e1",
        );
        assert_row(
            &AnyRow::Record(scope("a"), record(Some(b""), 0)),
            "2a170a0161108380808a978ca3031a00208180808a978ca303",
            "0561",
            "f2df51f6d49075806a050c029bea9a94",
        );
    }

    #[test]
    fn the_largest_record_fits_a_row_and_a_larger_one_is_refused() {
        let scope = scope(&"s".repeat(512));
        let value = [255; VALUE_BYTES_MAX];
        assert_fits(&AnyRow::Record(
            scope.clone(),
            record(Some(&value), INTENTS_KEPT),
        ));
        ScopeRecord::from_message(record(None, INTENTS_KEPT + 1).to_message(&scope)).unwrap_err();
        assert_invalid::<Value, _>([vec![7; VALUE_BYTES_MAX + 1]]);
    }
}
