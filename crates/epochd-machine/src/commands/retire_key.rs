//! Retiring a signing key.

use epoch_core::{KeyId, Principal};

use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, Outcome, stored_struct,
};

/// Leaves a signing key out of the next bundle and all later ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetireKey {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The key's id.
    pub kid: KeyId,
}

stored_struct!(RetireKey as RetireKey { by, kid });

impl CommandKind for RetireKey {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let kid = self.kid;
        cx.operate(
            &self.by,
            AuditAction::KeyRetire,
            &kid.to_string(),
            |Applying { state, .. }| {
                let current = state.bundle().ok_or(CommandError::KeyUnknown)?.bundle();
                if state.is_retired(kid) {
                    return Ok(Outcome::Done { changed: false });
                }
                let offered = state
                    .rows
                    .offers
                    .values()
                    .find(|offer| offer.key.id() == kid);
                if let Some(node) = offered.map(|offer| offer.node) {
                    state.rows.offers.remove(&node);
                } else if current.find(kid).is_none() {
                    return Err(CommandError::KeyUnknown);
                } else if !state.is_dispensable(kid) {
                    return Err(CommandError::LastKey);
                }
                state.retire(kid, state.now_ms);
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
        let command = RetireKey {
            by: Some(principal("root")),
            kid: KeyId::from_bytes([6; 32]),
        };
        assert_command(
            command,
            "222baa01280a04726f6f741220060606060606060606060606060606060606060606060606060606\
             0606060606",
        );
    }
}
