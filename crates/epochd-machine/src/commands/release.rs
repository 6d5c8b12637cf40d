//! Releasing a grant.

use epoch_core::{Epoch, Scope, SessionId};
use epochd_history::Cause;

use crate::{
    Applying, CommandError, CommandKind, CommandResult, Format, GrantEventKind, Outcome, Rule,
    stored_struct,
};

/// Gives a grant back. The first waiter gets the scope in the same step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// The scope.
    pub scope: Scope,
    /// The caller's session.
    pub session: SessionId,
    /// The epoch of the grant.
    pub epoch: Epoch,
    /// Whether the leader itself releases the grant, because the waiter never claimed it.
    pub unclaimed: bool,
}

stored_struct!(Release as Release { scope, session, epoch, unclaimed });

impl CommandKind for Release {
    fn format(&self) -> Format {
        Rule::HISTORY.format_if(self.unclaimed)
    }

    fn scopes(&self) -> &[Scope] {
        std::slice::from_ref(&self.scope)
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let grant = match cx
            .state
            .current_grant(&self.scope, &self.session, self.epoch)
        {
            // The grant has ended, and no later epoch of the scope is known, so treat this as a
            // retry of the release.
            Err(CommandError::Superseded { epoch: None }) => {
                return Ok(Outcome::Released { released: false });
            }
            found => found?,
        };
        let scope = &grant.scope;
        let epoch = self.epoch;
        cx.spend_grant(scope);
        let cause = match self.unclaimed {
            true => Cause::Unclaimed,
            false => Cause::Released,
        };
        cx.grant_ended(
            GrantEventKind::Released,
            scope,
            epoch,
            Some(&grant),
            cause,
            None,
        );
        cx.hand_over(scope, epoch);
        Ok(Outcome::Released { released: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, epoch, scope, session};

    #[test]
    fn the_stored_form_never_changes() {
        let command = Release {
            scope: scope("a"),
            session: session(),
            epoch: epoch(1),
            unclaimed: false,
        };
        assert_command(
            command,
            "22292a270a016112190a1000000000000000000000000000000007120508ac021002188180808a97\
             8ca303",
        );
    }
}
