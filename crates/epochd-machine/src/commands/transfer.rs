//! Transferring a grant.

use epoch_core::{Epoch, Scope, SessionHash, SessionId};

use crate::{
    Applying, CommandError, CommandKind, CommandResult, Outcome, SessionKey, Stored, WaitEnd,
    stored_struct, stored_value,
};

/// Gives a grant to another session, under the next epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// The scope.
    pub scope: Scope,
    /// The caller's session.
    pub session: SessionId,
    /// The epoch of the grant.
    pub epoch: Epoch,
    /// The public hash of the receiving session.
    pub to: SessionHash,
}

stored_struct!(Transfer as Transfer { scope, session, epoch, to });

impl CommandKind for Transfer {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let state = &*cx.state;
        let from = SessionKey::from(&self.session);
        let target = state.session_by_hash(&self.to);
        let before = Some((from, self.epoch));
        let current = state.current_grant(&self.scope, &self.session, self.epoch);
        if let (Err(CommandError::Superseded { .. }), Some(row)) =
            (&current, state.rows.scopes.get(&self.scope))
            && row.held().is_some_and(|held| held.origin.before == before)
            && row.holder() == target
        {
            let epoch = row.epoch;
            return Ok(Outcome::Transferred { epoch, new: false });
        }
        let grant = current?;
        // Report a session that may not hold the scope exactly like one that does not exist.
        let target = target.filter(|key| state.session_may_acquire(*key, &self.scope));
        let target = target.ok_or(CommandError::TargetExpired)?;
        if target == from {
            return Err(CommandError::TargetIsSelf);
        }
        let scope = grant.scope;
        let request_id = state
            .queues_for(&scope)
            .find_map(|queue| state.wait_in(&queue, target));
        if request_id.is_none() && state.principal_of(target) != state.principal_of(from) {
            state.check_grant_quota(target, 1)?;
        }
        let epoch = cx.next_epoch(Some(self.epoch))?;
        cx.spend_grant(&scope);
        // If the target is waiting for the scope, or for a set with it, this grant answers that wait,
        // and gets the wait's terms.
        let wait = request_id.and_then(|id| cx.end_wait(target, id, WaitEnd::Granted));
        let terms = wait.map_or(grant.terms, |wait| wait.terms);
        cx.grant(&scope, epoch, target, request_id, terms, before)?;
        Ok(Outcome::Transferred { epoch, new: true })
    }
}

stored_value!(SessionHash as Vec<u8>, |hash| hash.0.to_vec(), |bytes| {
    Stored::parse_stored(bytes).map(Self)
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, epoch, scope, session};

    #[test]
    fn the_stored_form_never_changes() {
        let command = Transfer {
            scope: scope("a"),
            session: session(),
            epoch: epoch(1),
            to: SessionHash([5; 32]),
        };
        assert_command(
            command,
            "224b5a490a016112190a1000000000000000000000000000000007120508ac021002188180808a97\
             8ca30322200505050505050505050505050505050505050505050505050505050505050505",
        );
    }
}
