//! Revoking a scope.

use epoch_core::{Epoch, Principal, Scope};
use epochd_history::Cause;

use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, GrantEventKind, Outcome, Verb,
    stored_struct,
};

/// Issues an epoch that nobody holds, which ends the current grant if there is one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revoke {
    /// The scope.
    pub scope: Scope,
    /// If given, the command is refused unless this epoch is still held.
    pub epoch: Option<Epoch>,
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
}

stored_struct!(Revoke as Revoke { scope, epoch, by });

impl CommandKind for Revoke {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let result = match cx.state.allows(self.by.as_ref(), Verb::Revoke, &self.scope) {
            true => self.revoke(cx),
            false => Err(CommandError::PermissionDenied),
        };
        cx.audit(&self.by, AuditAction::Revoke, self.scope.as_str(), result)
    }
}

impl Revoke {
    fn revoke(&self, cx: &mut Applying<'_>) -> CommandResult {
        let scope = cx.state.interned(&self.scope);
        let row = cx.state.rows.scopes.get(&scope);
        let held = row.and_then(|row| cx.state.grant_of(&scope, row));
        if let Some(expected) = self.epoch
            && held.as_ref().is_none_or(|grant| grant.epoch != expected)
        {
            return Err(cx.state.why_not_current(row, expected));
        }
        let epoch = cx.next_epoch(row.map(|row| row.epoch))?;
        let ended = held.is_some();
        cx.spend_grant(&scope);
        let by = self.by.as_ref();
        cx.grant_ended(
            GrantEventKind::Revoked,
            &scope,
            epoch,
            held.as_ref(),
            Cause::Revoked,
            by,
        );
        let position = cx
            .state
            .position(cx.state.origin.leadership, cx.index, cx.offset);
        cx.log_holderless(&scope, epoch, position, by);
        cx.hand_over(&scope, epoch);
        Ok(Outcome::Revoked {
            scope,
            epoch,
            position,
            ended,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, epoch, principal, scope};

    #[test]
    fn the_stored_form_never_changes() {
        let command = Revoke {
            scope: scope("a"),
            epoch: Some(epoch(1)),
            by: Some(principal("root")),
        };
        assert_command(command, "221432120a0161108180808a978ca3031a04726f6f74");
    }
}
