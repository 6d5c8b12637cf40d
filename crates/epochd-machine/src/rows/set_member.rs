//! The scopes of the stored sets. A set is too large for one row, so each of its scopes has a row.

use epoch_core::Scope;

use crate::map::OrdSet;
use crate::{
    DecodeError, Format, LoadError, Loader, RowHasher, RowKind, Rule, SetId, State, Stored as _,
    TableIndex, field, proto,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SetMemberRow;

impl RowKind for SetMemberRow {
    type Key = (SetId, Scope);
    type Message = proto::SetMemberRow;
    type Index = SetsByScope;
    const SURVIVES_RESTORE: bool = false;

    fn to_message(&self, (set, scope): &Self::Key) -> proto::SetMemberRow {
        proto::SetMemberRow {
            set: set.store(),
            scope: scope.store(),
        }
    }

    fn from_message(row: proto::SetMemberRow) -> Result<(Self::Key, Self), DecodeError> {
        Ok(((field!(row.set), field!(row.scope)), Self))
    }

    fn key_bytes((set, scope): &Self::Key) -> Vec<u8> {
        [&[6, 20], &set.0[..], scope.as_str().as_bytes()].concat()
    }

    fn hash(&self, (set, scope): &Self::Key, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 20]).bytes(&set.0).text(scope.as_str());
    }

    fn load(self, key: Self::Key, loader: &mut Loader) -> Result<(), LoadError> {
        loader.state.rows.set_members.put_new(key, self)
    }

    fn check(state: &State) -> Result<(), LoadError> {
        let mut members = state.rows.set_members.keys();
        let have_sets = members.all(|(set, _)| state.rows.sets.contains_key(set));
        LoadError::unless(have_sets, "a scope belongs to a set that is not stored")
    }

    fn format(&self) -> Format {
        Rule::SETS.since
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SetsByScope(OrdSet<(Scope, SetId)>);

impl TableIndex<SetMemberRow> for SetsByScope {
    fn add(&mut self, (set, scope): &(SetId, Scope), _row: &SetMemberRow) {
        self.0.insert((scope.clone(), *set));
    }

    fn remove(&mut self, (set, scope): &(SetId, Scope), _row: &SetMemberRow) {
        self.0.remove(&(scope.clone(), *set));
    }
}

impl State {
    /// The stored sets that contain a scope.
    pub(crate) fn sets_with(&self, scope: &Scope) -> impl Iterator<Item = SetId> {
        let index = &self.rows.set_members.index.0;
        let from = index.iter_from(move |(member, _)| member >= scope);
        from.map_while(move |(member, set)| (member == scope).then_some(*set))
    }

    /// The scopes that have rows under a set's id.
    pub(crate) fn members_of(&self, id: SetId) -> impl Iterator<Item = &Scope> {
        let from = self.rows.set_members.iter_from(move |(set, _)| *set >= id);
        from.map_while(move |((set, scope), _)| (*set == id).then_some(scope))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, scope};

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &AnyRow::SetMember((SetId([5; 16]), scope("pool/1")), SetMemberRow),
            "ca011a0a10050505050505050505050505050505051206706f6f6c2f31",
            "061405050505050505050505050505050505706f6f6c2f31",
            "1798d6810f035099d8f2d7861e8ab15e",
        );
    }
}
