//! Auditing a leader transfer.

use epoch_core::{NodeId, Principal};

use crate::{Applying, AuditAction, CommandKind, CommandResult, Outcome, stored_struct};

/// Checks and audits a leader transfer. Raft carries out the transfer itself, outside this state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferLeader {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The next leader.
    pub node: NodeId,
}

stored_struct!(TransferLeader as TransferLeader { by, node });

impl CommandKind for TransferLeader {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let target = format!("node {}", self.node);
        let done = Outcome::Done { changed: true };
        cx.operate(&self.by, AuditAction::LeaderTransfer, &target, |_| Ok(done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = TransferLeader {
            by: Some(principal("root")),
            node: 2,
        };
        assert_command(command, "220bc201080a04726f6f741002");
    }
}
