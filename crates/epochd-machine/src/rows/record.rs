//! Records: one small value for each scope, which only its current holder can write.

mod expiry;
mod order;
mod room;

use std::fmt;
use std::sync::Arc;

use epoch_core::{Epoch, IntentId, PayloadDigest, Principal, RequestId, Scope};

pub use self::expiry::{RecordTtl, RecordTtlError};
pub use self::room::{RecordUsage, record_bytes_max};
use crate::map::{OrdMap, OrdSet};
use crate::{
    DecodeError, Format, LoadError, Loader, OlderIntents, RowHasher, RowKind, Rule, State, Stored,
    TableIndex, field, invalid, proto, stored_struct, stored_value,
};

/// Longest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 4_096;
/// How many of its latest intents a record keeps in its row. With [`Rule::LASTING_INTENTS`], each
/// earlier named intent gets a row of its own.
pub const INTENTS_KEPT: usize = 16;
/// How long a repeated intent is recognised as a replay, in milliseconds of replicated time: 7
/// days. Without [`Rule::RECORD_LIFETIMES`], this counts from the record's deletion.
pub const INTENT_KEPT_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// The fixed overhead that the size limits charge for each row, in addition to its contents.
/// `INTENT_BYTES` is the corresponding charge for each intent.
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
    /// Fails if the value is larger than 4 KiB.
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
    /// The digest of the intent id.
    pub id: [u8; 16],
    /// The digest of the action. The hashed bytes are a tag followed by the value, if there is one.
    /// The tag is 1 for a write, 2 for a write with a TTL, and 0 for a delete.
    pub payload: [u8; 16],
}

impl IntentDigest {
    /// Returns the digest of an action that writes `value`, or that deletes the record if `value`
    /// is `None`.
    #[must_use]
    pub fn of(id: &IntentId, value: Option<&Value>) -> Self {
        Self::of_action(
            id,
            u8::from(value.is_some()),
            value.map_or(&[], Value::as_bytes),
        )
    }

    /// Returns the digest of an action that writes `value` with a TTL. It differs from that of a
    /// write without a TTL. Otherwise one could count as a replay of the other, and the caller
    /// would wrongly believe that the record expires.
    #[must_use]
    pub fn of_expiring(id: &IntentId, value: &Value) -> Self {
        Self::of_action(id, 2, value.as_bytes())
    }

    fn of_action(id: &IntentId, kind: u8, value: &[u8]) -> Self {
        let half = |bytes: &[u8]| {
            PayloadDigest::of(bytes)
                .0
                .first_chunk()
                .copied()
                .unwrap_or_default()
        };
        let action = [&[kind], value];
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
    /// Whether the intent id identifies only one call. If so, no later grant will use the same id.
    pub(crate) is_call_id: bool,
    /// The write's request id. It is kept only for writes by the grant that last wrote the record.
    pub(crate) request_id: Option<RequestId>,
}

stored_struct!(DoneIntent as DoneIntent { intent, revision, had_effect, is_call_id, request_id });

/// A scope's record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScopeRecord {
    /// The record's revision. It follows the epoch rule, so a deleted record never comes back with
    /// a lower revision.
    pub revision: Epoch,
    /// The value; `None` once the record is deleted. The row then stays for as long as its intents
    /// do, so that retries are recognised.
    pub value: Option<Value>,
    /// The epoch of the grant that last wrote or deleted the record.
    pub epoch: Epoch,
    /// The intents that have taken effect, oldest first.
    pub(crate) intents: Arc<[DoneIntent]>,
    /// The principal against whose limit the record counts.
    pub owner: Option<Principal>,
    /// The end of the record's TTL, in replicated time.
    pub expires_ms: Option<u64>,
    /// If a grant has kept the record alive beyond its expiry, this is the time of the next try to
    /// remove the record.
    pub(crate) postponed_to_ms: Option<u64>,
    /// A grant keeps an expired record alive. If that grant is reissued, this field gets the new
    /// epoch, so that the reissued grant keeps the record alive too.
    pub(crate) kept_for: Option<Epoch>,
    /// Set if named intents have left the row.
    pub(crate) older: Option<OlderIntents>,
}

impl ScopeRecord {
    /// The record's size, as the limits count it.
    pub(crate) fn bytes(&self, scope: &Scope) -> usize {
        let value = self.value.as_ref().map_or(0, |value| value.0.len());
        ROW_BYTES + scope.as_str().len() + value + self.intents.len() * INTENT_BYTES
    }

    /// Returns the revision that a caller must expect: 0 while there is no value.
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
            owner: self.owner.store(),
            expires_ms: self.expires_ms,
            postponed_to_ms: self.postponed_to_ms,
            kept_for: self.kept_for.store(),
            older: self.older.map(|older| older.store()),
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
            owner: field!(row.owner),
            expires_ms: row.expires_ms,
            postponed_to_ms: row.postponed_to_ms,
            kept_for: field!(row.kept_for),
            older: row.older.map(OlderIntents::parse_stored).transpose()?,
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
        // Hash these fields only if one of them is set, so that the rows of earlier formats keep
        // their hash.
        let format = self.format();
        if Rule::RECORD_OWNERS.holds_at(format) {
            hasher.principal(self.owner.as_ref());
            for time_ms in [self.expires_ms, self.postponed_to_ms] {
                hasher.flag(time_ms.is_some()).u64(time_ms.unwrap_or(0));
            }
            for done in self.intents.iter() {
                hasher.flag(done.is_call_id);
            }
        }
        if Rule::ORDERED_WRITES.holds_at(format) {
            hasher.u64(self.kept_for.map_or(0, Epoch::get));
            for done in self.intents.iter() {
                hasher.u64(done.request_id.map_or(0, RequestId::get));
            }
        }
        if let Some(older) = self.older {
            hasher.u64(older.first.get()).u64(older.last.get());
        }
    }

    fn load(self, scope: Scope, loader: &mut Loader) -> Result<(), LoadError> {
        loader.state.rows.records.put_new(scope, self)
    }

    fn format(&self) -> Format {
        if self.older.is_some() {
            return Rule::LASTING_INTENTS.since;
        }
        if self.kept_for.is_some() {
            return Rule::REISSUE_KEEPS_RECORD.since;
        }
        if self.last_request_id().is_some() {
            return Rule::ORDERED_WRITES.since;
        }
        let has_time = self.expires_ms.is_some() || self.postponed_to_ms.is_some();
        let has_call_id = self.intents.iter().any(|done| done.is_call_id);
        let of_lifetimes = Rule::RECORD_LIFETIMES.format_if(has_time || has_call_id);
        of_lifetimes.max(Rule::RECORD_OWNERS.format_if(self.owner.is_some()))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RecordIndex {
    /// Each owner's deleted records by revision, and so by time.
    pub(crate) deleted: OrdSet<(Option<Principal>, Epoch, Scope)>,
    /// Each owner's deleted records that have had older intents.
    deleted_with_older: OrdSet<(Option<Principal>, Scope)>,
    /// The records that will be removed, ordered by the time at which their removal is due.
    due: OrdSet<(u64, Scope)>,
    total: RecordUsage,
    by_owner: OrdMap<Option<Principal>, RecordUsage>,
}

impl RecordIndex {
    fn usage_of(&self, owner: &Option<Principal>) -> RecordUsage {
        self.by_owner.get(owner).copied().unwrap_or_default()
    }
}

impl TableIndex<ScopeRecord> for RecordIndex {
    fn add(&mut self, scope: &Scope, record: &ScopeRecord) {
        let owner = &record.owner;
        let added = RecordUsage::of(scope, record);
        self.total = self.total.plus(added);
        self.by_owner
            .insert(owner.clone(), self.usage_of(owner).plus(added));
        if record.value.is_none() {
            self.deleted
                .insert((owner.clone(), record.revision, scope.clone()));
        }
        if record.value.is_none() && record.older.is_some() {
            self.deleted_with_older
                .insert((owner.clone(), scope.clone()));
        }
        if let Some(due_ms) = record.removal_due_ms() {
            self.due.insert((due_ms, scope.clone()));
        }
    }

    fn remove(&mut self, scope: &Scope, record: &ScopeRecord) {
        let owner = &record.owner;
        let removed = RecordUsage::of(scope, record);
        self.total = self.total.minus(removed);
        match self.usage_of(owner).minus(removed) {
            RecordUsage { rows: 0, .. } => self.by_owner.remove(owner),
            left => self.by_owner.insert(owner.clone(), left),
        };
        self.deleted
            .remove(&(owner.clone(), record.revision, scope.clone()));
        self.deleted_with_older
            .remove(&(owner.clone(), scope.clone()));
        if let Some(due_ms) = record.removal_due_ms() {
            self.due.remove(&(due_ms, scope.clone()));
        }
    }
}

impl State {
    /// Returns all records, including deleted records that still remember intents.
    pub fn records(&self) -> impl Iterator<Item = (&Scope, &ScopeRecord)> {
        self.rows.records.iter()
    }

    /// Returns a scope's record. A deleted record is returned too, but an expired record is not.
    #[must_use]
    pub fn record(&self, scope: &Scope) -> Option<&ScopeRecord> {
        let record = self.rows.records.get(scope)?;
        (!self.has_expired(scope, record, self.now_ms)).then_some(record)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_fits, assert_invalid, assert_row, epoch, principal, scope};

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
                    had_effect: true,
                    is_call_id: false,
                    request_id: None,
                };
                intents
            ]
            .into(),
            owner: None,
            expires_ms: None,
            postponed_to_ms: None,
            kept_for: None,
            older: None,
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

    fn of_fourth_format(record: ScopeRecord, owner: &str) -> ScopeRecord {
        let as_call_id = |done: &DoneIntent| DoneIntent {
            is_call_id: true,
            ..*done
        };
        ScopeRecord {
            intents: record.intents.iter().map(as_call_id).collect(),
            owner: Some(principal(owner)),
            expires_ms: Some(1 << 41),
            postponed_to_ms: Some(1 << 42),
            ..record
        }
    }

    #[test]
    fn owner_expiry_and_call_ids_are_stored_only_from_the_fourth_format_on() {
        let row = AnyRow::Record(scope("a"), of_fourth_format(record(None, 1), "p"));
        assert_row(
            &row,
            "2a5c0a0161108380808a978ca303208180808a978ca3032a330a240a100707070707070707070707\
             0707070707121008080808080808080808080808080808108380808a978ca3031801200132017038\
             8080808080404080808080808001",
            "0561",
            "149d32018d54ca514da68cf7962b0ee4",
        );
        AnyRow::decode(&row.encode(), Format::THIRD).unwrap_err();
    }

    fn of_fifth_format(record: ScopeRecord, request_id: u64) -> ScopeRecord {
        let ordered = |done: &DoneIntent| DoneIntent {
            request_id: RequestId::new(request_id).ok(),
            ..*done
        };
        ScopeRecord {
            intents: record.intents.iter().map(ordered).collect(),
            kept_for: Some(epoch(2)),
            ..record
        }
    }

    #[test]
    fn request_ids_and_a_reissue_are_stored_only_from_the_fifth_format_on() {
        let row = AnyRow::Record(scope("a"), of_fifth_format(record(None, 1), 9));
        assert_row(
            &row,
            "2a530a0161108380808a978ca303208180808a978ca3032a330a240a100707070707070707070707\
             0707070707121008080808080808080808080808080808108380808a978ca3031801280948828080\
             8a978ca303",
            "0561",
            "7a3e9cd87b4f28b810a3a7d7ec6f58f7",
        );
        AnyRow::decode(&row.encode(), Format::FOURTH).unwrap_err();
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
        let largest = of_fourth_format(record(Some(&value), INTENTS_KEPT), &"p".repeat(256));
        let largest = of_fifth_format(largest, (1 << 53) - 1);
        assert_fits(&AnyRow::Record(scope.clone(), largest));
        ScopeRecord::from_message(record(None, INTENTS_KEPT + 1).to_message(&scope)).unwrap_err();
        assert_invalid::<Value, _>([vec![7; VALUE_BYTES_MAX + 1]]);
    }

    #[test]
    fn older_intents_need_format_6() {
        let (first, last) = (epoch(1), epoch(2));
        let older = Some(OlderIntents { first, last });
        let row = AnyRow::Record(
            scope("a"),
            ScopeRecord {
                older,
                ..record(None, 0)
            },
        );
        assert_row(
            &row,
            "2a290a0161108380808a978ca303208180808a978ca3035212088180808a978ca303108280808a978ca303",
            "0561",
            "7a9df66b98cc588eb10baf3b0c8f211d",
        );
        AnyRow::decode(&row.encode(), Format::FIFTH).unwrap_err();
    }
}
