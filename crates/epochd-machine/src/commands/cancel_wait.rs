//! Cancelling a wait.

use epoch_core::{RequestId, Scope, SessionId};

use crate::{
    Applying, CommandError, CommandKind, CommandResult, Outcome, SessionKey, SpentAs, WaitEnd,
    stored_struct,
};

/// Ends a wait at its own session's request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelWait {
    /// The scope.
    pub scope: Scope,
    /// The caller's session.
    pub session: SessionId,
    /// The id of the acquire.
    pub request_id: RequestId,
}

stored_struct!(CancelWait as CancelWait { scope, session, request_id });

impl CommandKind for CancelWait {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let key = SessionKey::from(&self.session);
        let id = self.request_id;
        let state = &mut *cx.state;
        let forgotten = state
            .session(&self.session)
            .ok_or(CommandError::SessionExpired)?
            .forgotten;
        let waits_for = state.wait(key, id);
        let holds = state.scope_held_by(key, id);
        let spent_on = state.rows.spent.get(&(key, id)).map(|row| &row.scope);
        let granted = holds.and_then(|scope| state.last_epoch(scope));
        match waits_for.as_ref().or(holds).or(spent_on) {
            Some(scope) if *scope != self.scope => return Err(CommandError::RequestIdReused),
            // The acquire may still be on its way. Mark its id as spent, so that it cannot start
            // waiting after this cancellation.
            None if id.get() > forgotten => {
                state.spend(key, id, state.interned(&self.scope), SpentAs::WaitCancelled)
            }
            Some(_) | None => {}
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
            scope: scope("a"),
            session: session(),
            request_id: request_id(9),
        };
        assert_command(
            command,
            "222242200a016112190a1000000000000000000000000000000007120508ac0210021809",
        );
    }
}
