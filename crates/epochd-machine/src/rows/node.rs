//! This table remembers the nodes that an operator has added or removed, so that no node id is
//! assigned twice. Which nodes vote is Raft's membership, not part of this state.

use epoch_core::NodeId;

use crate::{LoadError, Loader, RowHasher, RowKind, State, keyed_row, stored_struct};

/// How many node ids are remembered. The highest are kept.
pub(crate) const NODES_KEPT: usize = if cfg!(test) { 16 } else { 1_024 };

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeRow {
    pub(crate) node: NodeId,
    pub(crate) removed: bool,
}

stored_struct!(NodeRow as NodeRow { node, removed });

impl RowKind for NodeRow {
    keyed_row!(NodeRow, |row| -> NodeId { row.node });
    type Index = ();
    // The rows are not copied, because `State::restored` marks the old nodes as removed.
    const SURVIVES_RESTORE: bool = false;

    fn key_bytes(node: &NodeId) -> Vec<u8> {
        [&[6, 10][..], &node.to_be_bytes()].concat()
    }

    fn hash(&self, node: &NodeId, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 10]).u64(*node).flag(self.removed);
    }

    fn load(self, node: NodeId, loader: &mut Loader) -> Result<(), LoadError> {
        let nodes = &mut loader.state.rows.nodes;
        LoadError::unless(nodes.len() < NODES_KEPT, "too many nodes")?;
        nodes.put_new(node, self)
    }
}

impl State {
    /// Whether a node was removed. Its messages are ignored from then on.
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.rows.nodes.get(&node).is_some_and(|row| row.removed)
    }

    /// The highest node id that the state knows.
    pub(crate) fn last_node(&self) -> NodeId {
        let known = self.rows.nodes.keys().chain(self.rows.offers.keys());
        known.copied().chain(self.bundle_nodes()).max().unwrap_or(0)
    }

    pub(crate) fn record_node(&mut self, node: NodeId, removed: bool) {
        let nodes = &mut self.rows.nodes;
        nodes.put(node, NodeRow { node, removed });
        if let Some(&(lowest, _)) = nodes.first().filter(|_| nodes.len() > NODES_KEPT) {
            nodes.remove(&lowest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::assert_row;

    fn sample() -> AnyRow {
        AnyRow::Node(
            4,
            NodeRow {
                node: 4,
                removed: true,
            },
        )
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "7a0408041001",
            "060a0000000000000004",
            "32d3440d78cd59ba4c2479861e4939f3",
        );
    }
}
