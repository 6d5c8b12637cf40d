//! This file imitates the state cache. It holds stored rows, and updates them from the recorded
//! changes alone.

use std::collections::BTreeMap;

use crate::{AnyRow, Changes, RowChange, State};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Shadow(BTreeMap<Vec<u8>, Vec<u8>>);

impl Shadow {
    pub(super) fn of(state: &State) -> Self {
        let rows: Vec<_> = state
            .rows
            .iter()
            .map(|row| (row.key_bytes(), row.encode()))
            .collect();
        assert!(rows.is_sorted_by(|one, next| one.0 < next.0));
        Self(rows.into_iter().collect())
    }

    pub(super) fn follow(&mut self, state: &State, changes: &Changes) {
        for change in changes.rows() {
            match change {
                RowChange::Put(row) => self.0.insert(
                    AnyRow::decode(&row, state.format()).unwrap().key_bytes(),
                    row,
                ),
                RowChange::Removed(key) => self.0.remove(&key),
            };
        }
    }
}
