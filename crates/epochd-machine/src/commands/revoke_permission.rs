//! Taking a permission away.

use epoch_core::Principal;

use crate::quoted::Quoted;
use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, Outcome, Prefix, stored_struct,
};

/// Removes a permission, unless it is the last `operate` permission. Waits that are no longer
/// allowed are cancelled. Grants stay until they are released, expire or are revoked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokePermission {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The principal whose permission is removed.
    pub principal: Principal,
    /// The permission's prefix.
    pub prefix: Prefix,
}

stored_struct!(RevokePermission as RevokePermission { by, principal, prefix });

impl CommandKind for RevokePermission {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let target = format!("{} on {}", self.principal, Quoted(self.prefix.as_str()));
        cx.operate(&self.by, AuditAction::PermissionRevoke, &target, |cx| {
            let key = (self.principal.clone(), self.prefix.clone());
            if cx.state.is_last_operator(&key) {
                return Err(CommandError::LastOperator);
            }
            let changed = cx.state.rows.permissions.remove(&key).is_some();
            cx.end_forbidden_waits(Some(&self.principal));
            Ok(Outcome::Done { changed })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = RevokePermission {
            by: Some(principal("root")),
            principal: principal("agent"),
            prefix: Prefix::parse("reports/").unwrap(),
        };
        assert_command(
            command,
            "221972170a04726f6f7412056167656e741a087265706f7274732f",
        );
    }
}
