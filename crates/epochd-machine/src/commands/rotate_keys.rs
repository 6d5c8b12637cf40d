//! Rotating signing keys.

use epoch_core::{NodeId, Principal};

use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, KEYS_OF_NODE_MAX, Outcome,
    RotationRow, stored_struct,
};

/// Asks nodes for new signing keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotateKeys {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The node to ask, or `None` for all nodes of the bundle.
    pub node: Option<NodeId>,
}

stored_struct!(RotateKeys as RotateKeys { by, node });

impl CommandKind for RotateKeys {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let target = self
            .node
            .map_or("all nodes".to_owned(), |node| format!("node {node}"));
        cx.operate(
            &self.by,
            AuditAction::KeyRotate,
            &target,
            |Applying { state, .. }| {
                let current = state.bundle().ok_or(CommandError::NodeUnknown)?.bundle();
                let mut nodes: Vec<_> = current.nodes().into_iter().collect();
                nodes.retain(|node| self.node.is_none_or(|only| only == *node));
                // A removed node's keys stay in the bundle for a while, but it gets no new ones.
                nodes.retain(|node| {
                    !current
                        .keys_of(*node)
                        .all(|key| state.signs_no_more(key.key.id()))
                });
                if self.node.is_some() && nodes.is_empty() {
                    return Err(CommandError::NodeUnknown);
                }
                if nodes
                    .iter()
                    .any(|node| current.keys_of(*node).count() >= KEYS_OF_NODE_MAX)
                {
                    return Err(CommandError::KeyLimit);
                }
                for &node in &nodes {
                    // Skip a node that has an endorsed offer, because that offer already contains a
                    // new key.
                    if !state
                        .rows
                        .offers
                        .get(&node)
                        .is_some_and(|offer| offer.endorsed)
                    {
                        state.rows.rotations.put(node, RotationRow { node });
                    }
                }
                Ok(Outcome::RotationWanted { nodes })
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = RotateKeys {
            by: Some(principal("root")),
            node: Some(0),
        };
        assert_command(command, "220ba201080a04726f6f741000");
    }
}
