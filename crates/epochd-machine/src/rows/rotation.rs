//! Nodes that an operator has asked for a new signing key.

use epoch_core::NodeId;

use crate::{LoadError, Loader, RowHasher, RowKind, State, keyed_row, stored_struct};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RotationRow {
    pub(crate) node: NodeId,
}

stored_struct!(RotationRow as RotationRow { node });

impl RowKind for RotationRow {
    keyed_row!(RotationRow, |row| -> NodeId { row.node });
    type Index = ();
    const SURVIVES_RESTORE: bool = false;

    fn key_bytes(node: &NodeId) -> Vec<u8> {
        [&[6, 7][..], &node.to_be_bytes()].concat()
    }

    fn hash(&self, node: &NodeId, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 7]).u64(*node);
    }

    fn load(self, node: NodeId, loader: &mut Loader) -> Result<(), LoadError> {
        loader.state.rows.rotations.put_new(node, self)
    }

    fn check(state: &State) -> Result<(), LoadError> {
        let nodes = state.bundle_nodes();
        let known = state.rows.rotations.keys().all(|node| nodes.contains(node));
        LoadError::unless(known, "a new key is wanted of an unknown node")
    }
}

impl State {
    /// Whether a node is asked for a new key.
    #[must_use]
    pub fn is_rotation_wanted(&self, node: NodeId) -> bool {
        self.rows.rotations.contains_key(&node)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::assert_row;

    pub(crate) fn sample() -> AnyRow {
        AnyRow::Rotation(2, RotationRow { node: 2 })
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "62020802",
            "06070000000000000002",
            "93eb1183ccd1db5073323e0aaeec2f13",
        );
    }
}
