//! Removing an identity rule.

use epoch_core::Principal;

use crate::{
    Applying, AuditAction, CommandKind, CommandResult, Format, IdentityText, Outcome, Rule,
    stored_struct,
};

/// Removes an identity rule. Removing an issuer's last rule also removes that issuer's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveIdentityRule {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The rule's name.
    pub name: IdentityText,
}

stored_struct!(RemoveIdentityRule as RemoveIdentityRule { by, name });

impl CommandKind for RemoveIdentityRule {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        cx.operate(
            &self.by,
            AuditAction::IdentityRemove,
            self.name.as_str(),
            |cx| {
                let removed = cx.state.rows.identity_rules.remove(&self.name);
                if let Some(rule) = &removed {
                    cx.state.drop_unused_issuer(&rule.issuer);
                }
                Ok(Outcome::Done {
                    changed: removed.is_some(),
                })
            },
        )
    }

    fn format(&self) -> Format {
        Rule::IDENTITY_RULES.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::identity_rule::tests::text;
    use crate::tests::golden::{assert_command_since, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = RemoveIdentityRule {
            by: Some(principal("root")),
            name: text("ci"),
        };
        assert_command_since(Format::THIRD, command, "220dda010a0a04726f6f7412026369");
    }
}
