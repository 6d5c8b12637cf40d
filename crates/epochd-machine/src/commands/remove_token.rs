//! Removing a token.

use epoch_core::Principal;

use crate::{
    Applying, AuditAction, CommandKind, CommandResult, Outcome, TokenLabel, stored_struct,
};

/// Removes a principal's token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveToken {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The token's owner.
    pub principal: Principal,
    /// The token's name.
    pub label: TokenLabel,
}

stored_struct!(RemoveToken as RemoveToken { by, principal, label });

impl CommandKind for RemoveToken {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let target = format!("{} of {}", self.label, self.principal);
        cx.operate(&self.by, AuditAction::TokenRemove, &target, |cx| {
            let hash = cx
                .state
                .labelled(&self.principal, &self.label)
                .map(|token| token.hash);
            let changed = hash.is_some_and(|hash| cx.state.rows.tokens.remove(&hash).is_some());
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
        let command = RemoveToken {
            by: Some(principal("root")),
            principal: principal("agent"),
            label: TokenLabel::parse("ci-1").unwrap(),
        };
        assert_command(command, "22168201130a04726f6f7412056167656e741a0463692d31");
    }
}
