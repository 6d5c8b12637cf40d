//! Adding, admitting and removing a node.

use epoch_core::{BUNDLE_NODES_MAX, NodeId, Principal};

use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, DecodeError, OfferRow,
    Outcome, State, Stored, VERIFIES_S, field, invalid, proto,
};

/// Assigns a node id, or changes whether a node's signing keys count. Raft's membership is separate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeNode {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The change.
    pub change: NodeChange,
}

/// What happens to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeChange {
    /// A new node gets an id that was never used.
    Add,
    /// The key that a new node has offered goes into the next bundle.
    Admit(NodeId),
    /// The node stops signing. Its certificates stay valid until they expire.
    Remove(NodeId),
}

impl Stored<proto::ChangeNode> for ChangeNode {
    fn store(&self) -> proto::ChangeNode {
        let (change, node) = match self.change {
            NodeChange::Add => (1, 0),
            NodeChange::Admit(node) => (2, node),
            NodeChange::Remove(node) => (3, node),
        };
        let by = self.by.store();
        proto::ChangeNode { by, change, node }
    }

    fn parse_stored(command: proto::ChangeNode) -> Result<Self, DecodeError> {
        let change = match (command.change, command.node) {
            (1, 0) => NodeChange::Add,
            (2, node) => NodeChange::Admit(node),
            (3, node) => NodeChange::Remove(node),
            _ => return Err(invalid("unknown change of a node")),
        };
        let by = field!(command.by);
        Ok(Self { by, change })
    }
}

impl CommandKind for ChangeNode {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let next = cx.state.last_node().saturating_add(1);
        let (action, node) = match self.change {
            NodeChange::Add => (AuditAction::MemberAdd, next),
            NodeChange::Admit(node) => (AuditAction::MemberPromote, node),
            NodeChange::Remove(node) => (AuditAction::MemberRemove, node),
        };
        let target = match self.change == NodeChange::Add && !cx.state.may_operate(self.by.as_ref())
        {
            true => "a node".to_owned(),
            false => format!("node {node}"),
        };
        cx.operate(&self.by, action, &target, |cx| {
            match self.change {
                NodeChange::Add => cx.state.record_node(node, false),
                NodeChange::Admit(_) => admit(cx.state, node)?,
                NodeChange::Remove(_) => remove(cx.state, node)?,
            }
            Ok(Outcome::NodeChanged { node })
        })
    }
}

fn admit(state: &mut State, node: NodeId) -> Result<(), CommandError> {
    let nodes = state.bundle_nodes();
    if nodes.contains(&node) {
        return Ok(());
    }
    let offers = &mut state.rows.offers;
    let mut offer = offers
        .get(&node)
        .cloned()
        .ok_or(CommandError::NodeUnknown)?;
    let joins =
        |other: &&OfferRow| other.endorsed && other.node != node && !nodes.contains(&other.node);
    if nodes.len() + offers.values().filter(joins).count() >= BUNDLE_NODES_MAX {
        return Err(CommandError::NodeLimit);
    }
    offer.endorsed = true;
    offers.put(node, offer);
    Ok(())
}

/// Removes a node. Its keys leave the bundle once every certificate that they signed has expired.
fn remove(state: &mut State, node: NodeId) -> Result<(), CommandError> {
    let current = state.bundle().ok_or(CommandError::NodeUnknown)?.bundle();
    let kids: Vec<_> = current.keys_of(node).map(|key| key.key.id()).collect();
    if node == 0 || node > state.last_node() {
        return Err(CommandError::NodeUnknown);
    }
    state.rows.offers.remove(&node);
    state.rows.rotations.remove(&node);
    for kid in kids {
        state.retire(kid, state.now_ms.saturating_add(VERIFIES_S * 1_000));
    }
    state.record_node(node, true);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, assert_invalid, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = ChangeNode {
            by: Some(principal("root")),
            change: NodeChange::Admit(4),
        };
        assert_command(command, "220dba010a0a04726f6f7410021804");
    }

    #[test]
    fn the_other_changes_keep_their_numbers_and_no_more_are_read() {
        let stored = |change, node| proto::ChangeNode {
            by: None,
            change,
            node,
        };
        let parsed = |message| ChangeNode::parse_stored(message).unwrap().change;
        assert_eq!(parsed(stored(1, 0)), NodeChange::Add);
        assert_eq!(parsed(stored(3, 4)), NodeChange::Remove(4));
        assert_invalid::<ChangeNode, _>([stored(0, 0), stored(1, 1), stored(4, 1)]);
    }
}
