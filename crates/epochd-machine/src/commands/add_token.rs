//! Adding a token.

use std::num::NonZeroU64;

use epoch_core::Principal;

use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, Outcome, Token, TokenHash,
    TokenLabel, stored_struct,
};

/// Adds a token for a principal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddToken {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The token's owner.
    pub principal: Principal,
    /// The token's name.
    pub label: TokenLabel,
    /// The hash of the secret.
    pub hash: TokenHash,
    /// When the token expires, in milliseconds since 1970.
    pub expires_ms: Option<NonZeroU64>,
}

stored_struct!(AddToken as AddToken { by, principal, label, hash, expires_ms });

impl CommandKind for AddToken {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let target = format!("{} of {}", self.label, self.principal);
        cx.operate(
            &self.by,
            AuditAction::TokenAdd,
            &target,
            |Applying { state, .. }| {
                let known = state.labelled(&self.principal, &self.label);
                // The same hash means that this is a retry. Keep the stored token, although the
                // retry carries a later expiry.
                if known.is_some_and(|known| known.hash == self.hash) {
                    return Ok(Outcome::Done { changed: false });
                }
                if known.is_some() || state.rows.tokens.contains_key(&self.hash) {
                    return Err(CommandError::TokenReused);
                }
                if !state.has_room_for_token(&self.principal) {
                    return Err(CommandError::TokenLimit);
                }
                let token = Token {
                    hash: self.hash,
                    principal: self.principal.clone(),
                    label: self.label.clone(),
                    created_ms: state.now_ms,
                    expires_ms: self.expires_ms,
                };
                state.rows.tokens.put(self.hash, token);
                Ok(Outcome::Done { changed: true })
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
        let command = AddToken {
            by: Some(principal("root")),
            principal: principal("agent"),
            label: TokenLabel::parse("ci-1").unwrap(),
            hash: TokenHash([8; 32]),
            expires_ms: NonZeroU64::new(1_900_000_000_000),
        };
        assert_command(
            command,
            "223e7a3c0a04726f6f7412056167656e741a0463692d312220080808080808080808080808080808\
             08080808080808080808080808080808082880f0cc86a637",
        );
    }
}
