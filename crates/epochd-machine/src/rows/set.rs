//! The sets of scopes that acquires wait for. Each is stored once, however many waits it has.
//!
//! Invariant: a set is idle exactly while its queue is empty. An idle set stays for a short time,
//! so that a queue that often runs empty does not store and remove its set for each wait.

use epoch_core::{Principal, Scope, ScopeSet};

use crate::map::{Direct, MapKey, OrdMap, OrdSet};
use crate::{
    CommandError, DecodeError, Format, LoadError, Loader, Queue, RowHasher, RowKind, Rule,
    SetMemberRow, State, Stored, TableIndex, field, proto, stored_value,
};

/// The most stored sets that contain one scope. A handover looks at the queue of each.
pub const SETS_OF_SCOPE_MAX: usize = if cfg!(test) { 6 } else { 256 };
/// The room for all stored sets. A principal may use half of what the others leave.
const SET_BYTES_MAX: usize = if cfg!(test) { 16 << 10 } else { 256 << 20 };
/// What each scope of a set counts against that room, beside the length of its name.
const MEMBER_BYTES: usize = 128;
/// How long an idle set stays.
const IDLE_KEPT_MS: u64 = 10_000;
/// Beyond this many idle sets, the oldest go early. They count against the limits.
const IDLE_SETS_MAX: usize = if cfg!(test) { 2 } else { 64 };
/// Storing or removing this many scopes of a set counts as the work of one grant.
const MEMBERS_PER_GRANT: usize = 16;

/// The name of a stored set: the first half of its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SetId(pub(crate) [u8; 16]);

impl SetId {
    pub(crate) fn of(set: &ScopeSet) -> Self {
        Self(set.digest().first_chunk().copied().unwrap_or_default())
    }
}

impl MapKey for SetId {
    type Search = Direct;
}

stored_value!(SetId as Vec<u8>, |id| id.0.to_vec(), |bytes| {
    Stored::parse_stored(bytes).map(Self)
});

/// Roughly how many grants take as long as storing or removing this set.
pub(crate) fn set_weight(set: &ScopeSet) -> usize {
    set.scopes().len().div_ceil(MEMBERS_PER_GRANT)
}

fn set_bytes(set: &ScopeSet) -> usize {
    let scopes = set.scopes().iter();
    scopes
        .map(|scope| scope.as_str().len() + MEMBER_BYTES)
        .sum()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SetRow {
    /// The principal whose wait stored the set, and against whose room it counts.
    owner: Option<Principal>,
    /// When the set's last wait ended; `None` while it has waits.
    idle_since_ms: Option<u64>,
    /// The scopes and their size, which follow from the member rows. `None` until the row is loaded.
    members: Option<(ScopeSet, usize)>,
}

impl RowKind for SetRow {
    type Key = SetId;
    type Message = proto::SetRow;
    type Index = SetIndex;
    const SURVIVES_RESTORE: bool = false;

    fn to_message(&self, id: &SetId) -> proto::SetRow {
        proto::SetRow {
            id: id.store(),
            owner: self.owner.store(),
            idle_since_ms: self.idle_since_ms,
        }
    }

    fn from_message(row: proto::SetRow) -> Result<(SetId, Self), DecodeError> {
        let set = Self {
            owner: field!(row.owner),
            idle_since_ms: row.idle_since_ms,
            members: None,
        };
        Ok((field!(row.id), set))
    }

    fn key_bytes(id: &SetId) -> Vec<u8> {
        [&[6, 21], &id.0[..]].concat()
    }

    fn hash(&self, id: &SetId, hasher: &mut RowHasher) {
        let owner = self.owner.as_ref().map_or("", Principal::as_str);
        hasher.bytes(&[4, 21]).bytes(&id.0).text(owner);
        self.idle_since_ms.into_iter().fold(hasher, RowHasher::u64);
    }

    fn load(mut self, id: SetId, loader: &mut Loader) -> Result<(), LoadError> {
        let state = &mut loader.state;
        let set = ScopeSet::new(state.members_of(id).cloned()).ok();
        let set = set.filter(|set| SetId::of(set) == id);
        let wrong = || LoadError::Inconsistent("a set's scopes do not match its id".to_owned());
        let set = set.ok_or_else(wrong)?;
        let is_idle = state.own_queue_length(&Queue::Set(id)) == 0;
        LoadError::unless(
            is_idle == self.idle_since_ms.is_some(),
            "a set's idle time does not match its queue",
        )?;
        let bytes = set_bytes(&set);
        self.members = Some((set, bytes));
        state.rows.sets.put_new(id, self)
    }

    fn check(state: &State) -> Result<(), LoadError> {
        let bytes = state.rows.sets.index.bytes;
        LoadError::unless(bytes <= SET_BYTES_MAX, "too many sets of scopes")
    }

    fn format(&self) -> Format {
        Rule::SETS.since
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SetIndex {
    /// The idle sets, the oldest first.
    idle: OrdSet<(u64, SetId)>,
    /// The sets that have waits, by their first scope.
    pub(crate) waited_for: OrdSet<(Scope, SetId)>,
    bytes: usize,
    /// Each owner's part of `bytes`. An owner without sets has no entry.
    bytes_by_owner: OrdMap<Option<Principal>, usize>,
}

impl SetIndex {
    fn bytes_of(&self, owner: &Option<Principal>) -> usize {
        self.bytes_by_owner.get(owner).copied().unwrap_or(0)
    }
}

impl TableIndex<SetRow> for SetIndex {
    fn add(&mut self, id: &SetId, row: &SetRow) {
        let Some((set, bytes)) = &row.members else {
            return;
        };
        match row.idle_since_ms {
            Some(since_ms) => self.idle.insert((since_ms, *id)),
            None => self.waited_for.insert((set.first().clone(), *id)),
        };
        self.bytes += bytes;
        let own = self.bytes_of(&row.owner) + bytes;
        self.bytes_by_owner.insert(row.owner.clone(), own);
    }

    fn remove(&mut self, id: &SetId, row: &SetRow) {
        let Some((set, bytes)) = &row.members else {
            return;
        };
        match row.idle_since_ms {
            Some(since_ms) => self.idle.remove(&(since_ms, *id)),
            None => self.waited_for.remove(&(set.first().clone(), *id)),
        };
        self.bytes -= bytes;
        match self.bytes_of(&row.owner) - bytes {
            0 => self.bytes_by_owner.remove(&row.owner),
            own => self.bytes_by_owner.insert(row.owner.clone(), own),
        };
    }
}

impl State {
    pub(crate) fn stored_set(&self, id: SetId) -> Option<&ScopeSet> {
        let (set, _) = self.rows.sets.get(&id)?.members.as_ref()?;
        Some(set)
    }

    /// Stores a set for a wait that is about to be queued, unless it is stored already. Changes
    /// nothing if it fails.
    pub(crate) fn keep_set(
        &mut self,
        set: &ScopeSet,
        owner: Option<Principal>,
    ) -> Result<(), CommandError> {
        let id = SetId::of(set);
        if self.rows.sets.contains_key(&id) {
            self.set_idle_since(id, None);
            return Ok(());
        }
        let bytes = set_bytes(set);
        let index = &self.rows.sets.index;
        let own = index.bytes_of(&owner);
        if own + bytes > SET_BYTES_MAX.saturating_sub(index.bytes - own) / 2 {
            return Err(CommandError::SetRoom);
        }
        let is_full = |scope| self.sets_with(scope).count() >= SETS_OF_SCOPE_MAX;
        if set.scopes().iter().any(is_full) {
            return Err(CommandError::SetsOfScopeLimit);
        }
        for scope in set.scopes() {
            self.rows.set_members.put((id, scope.clone()), SetMemberRow);
        }
        let row = SetRow {
            owner,
            idle_since_ms: None,
            members: Some((set.clone(), bytes)),
        };
        self.rows.sets.put(id, row);
        Ok(())
    }

    pub(crate) fn set_idle_since(&mut self, id: SetId, idle_since_ms: Option<u64>) {
        let row = self.rows.sets.get(&id);
        if let Some(row) = row.filter(|row| row.idle_since_ms != idle_since_ms) {
            let row = SetRow {
                idle_since_ms,
                ..row.clone()
            };
            self.rows.sets.put(id, row);
        }
    }

    /// Removes the idle sets that are due, for about as long as `most` grants would take.
    pub(crate) fn forget_idle_sets(&mut self, mut most: usize) {
        while most > 0
            && let idle = &self.rows.sets.index.idle
            && let Some(&(since_ms, id)) = idle.first()
            && (idle.len() > IDLE_SETS_MAX || since_ms.saturating_add(IDLE_KEPT_MS) <= self.now_ms)
            && let Some((set, _)) = self.rows.sets.remove(&id).and_then(|row| row.members)
        {
            for scope in set.scopes() {
                self.rows.set_members.remove(&(id, scope.clone()));
            }
            most = most.saturating_sub(set_weight(&set));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{NOW_MS, assert_row, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let row = SetRow {
            owner: Some(principal("team")),
            idle_since_ms: Some(NOW_MS),
            members: None,
        };
        assert_row(
            &AnyRow::Set(SetId([5; 16]), row),
            "d2011f0a100505050505050505050505050505050512047465616d1880a0f1c2b134",
            "061505050505050505050505050505050505",
            "d05a9e772b22d787399a798b6eaada90",
        );
    }

    #[test]
    fn a_set_keeps_its_id() {
        let set = ScopeSet::parse(["pool/2", "pool/1"]).unwrap();
        let id = crate::tests::golden::hex(&SetId::of(&set).0);
        assert_eq!(id, "e6e1e70afba3b27a7eae02c7a4ff1dbb");
    }
}
