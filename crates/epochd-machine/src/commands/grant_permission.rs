//! Giving a permission.

use epoch_core::Principal;

use crate::quoted::Quoted;
use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, Format, Outcome, Permission,
    Verb, stored_struct,
};

/// Gives a permission, replacing the principal's old one for that prefix. The cluster's first
/// permission must include `operate`. From then on, every caller needs a permission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantPermission {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The permission.
    pub permission: Permission,
}

stored_struct!(GrantPermission as GrantPermission { by, permission });

impl CommandKind for GrantPermission {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let Permission {
            principal,
            prefix,
            verbs,
        } = &self.permission;
        let target = format!("{verbs} for {principal} on {}", Quoted(prefix.as_str()));
        cx.operate(&self.by, AuditAction::PermissionGrant, &target, |cx| {
            let key = self.permission.key();
            let is_first = cx.state.is_open();
            let operates = self.permission.gives(Verb::Operate);
            if is_first && !operates {
                return Err(CommandError::FirstOperator);
            }
            let is_new = !cx.state.rows.permissions.contains_key(&key);
            if is_new && !cx.state.has_room_for_permission(principal) {
                return Err(CommandError::PermissionLimit);
            }
            if !operates && cx.state.is_last_operator(&key) {
                return Err(CommandError::LastOperator);
            }
            cx.state.rows.permissions.put(key, self.permission.clone());
            cx.end_forbidden_waits((!is_first).then_some(principal));
            Ok(Outcome::Done { changed: true })
        })
    }

    fn format(&self) -> Format {
        self.permission.verbs.format()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = GrantPermission {
            by: Some(principal("root")),
            permission: Permission {
                principal: principal("agent"),
                prefix: crate::Prefix::parse("reports/").unwrap(),
                verbs: crate::Verbs::OF_FIRST_FORMAT,
            },
        };
        assert_command(
            command,
            "221d6a1b0a04726f6f7412130a056167656e7412087265706f7274732f180f",
        );
    }
}
