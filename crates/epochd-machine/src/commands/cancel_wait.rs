//! Cancelling a wait.

use epoch_core::{RequestId, Scope, SessionId};

use crate::{
    Applying, CommandError, CommandKind, CommandResult, Format, Outcome, Rule, SessionKey, SpentAs,
    WaitEnd, Wanted, stored_struct,
};

/// Ends a wait at its own session's request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelWait {
    /// The scope of the acquire; `None` if that is for a set.
    pub scope: Option<Scope>,
    /// The caller's session.
    pub session: SessionId,
    /// The id of the acquire.
    pub request_id: RequestId,
}

stored_struct!(CancelWait as CancelWait { scope, session, request_id });

impl CommandKind for CancelWait {
    fn format(&self) -> Format {
        Rule::SETS.format_if(self.scope.is_none())
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let key = SessionKey::from(&self.session);
        let id = self.request_id;
        let state = &mut *cx.state;
        let forgotten = state
            .session(&self.session)
            .ok_or(CommandError::SessionExpired)?
            .forgotten;
        let holds = state.scope_held_by(key, id);
        let granted = holds.and_then(|scope| Some((scope.clone(), state.last_epoch(scope)?)));
        let spent = state.rows.spent.get(&(key, id));
        let was_for = holds.or(spent.and_then(|row| row.scope.as_ref()));
        let used_for = state.wait(key, id).or(was_for.cloned().map(Wanted::One));
        if let Some((used_for, scope)) = used_for.as_ref().zip(self.scope.as_ref())
            && !used_for.contains(scope)
        {
            return Err(CommandError::RequestIdReused);
        }
        // The acquire may still be on its way. Mark its id as spent, so that it cannot start waiting
        // after this cancellation.
        if used_for.is_none() && spent.is_none() && id.get() > forgotten {
            let scope = self.scope.as_ref().map(|scope| state.interned(scope));
            state.spend(key, id, scope, SpentAs::WaitCancelled);
        }
        let cancelled = cx.end_wait(key, id, WaitEnd::Cancelled).is_some();
        Ok(Outcome::WaitCancelled { cancelled, granted })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, request_id, scope, session};

    #[test]
    fn the_stored_form_never_changes() {
        let command = CancelWait {
            scope: Some(scope("a")),
            session: session(),
            request_id: request_id(9),
        };
        assert_command(
            command,
            "222242200a016112190a1000000000000000000000000000000007120508ac0210021809",
        );
    }
}
