//! Acquiring one scope.

use epoch_core::{RequestId, Scope, SessionId};

use crate::{
    Applying, CommandError, CommandKind, CommandResult, GrantTerms, Outcome, RequestStatus,
    SessionKey, StateEvent, Wait, WaitKey, WaitRow, stored_struct,
};

/// Grants a scope to a session if it is available, or queues the session for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquire {
    /// The scope.
    pub scope: Scope,
    /// The caller's session.
    pub session: SessionId,
    /// The client's id for this acquire.
    pub request_id: RequestId,
    /// The lock delay and metadata.
    pub terms: GrantTerms,
    /// How long to wait in the queue.
    pub wait: Wait,
    /// Whether to issue a new epoch if the session already holds the scope.
    pub reissue: bool,
}

stored_struct!(Acquire as Acquire { scope, session, request_id, terms, wait as wait_ms, reissue });

impl CommandKind for Acquire {
    fn scopes(&self) -> &[Scope] {
        std::slice::from_ref(&self.scope)
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let key = SessionKey::from(&self.session);
        let request_id = self.request_id;
        cx.state.check_may_acquire(&self.session, &self.scope)?;
        match cx
            .state
            .request(&self.scope, &self.session, request_id, &self.terms)?
        {
            RequestStatus::Granted(grant) => {
                return Ok(Outcome::Granted {
                    grant: *grant,
                    new: false,
                });
            }
            RequestStatus::Waiting => return Ok(Outcome::Waiting),
            RequestStatus::New => {}
        }
        let (scope, row) = cx.state.scope_row(&self.scope);
        let scope = scope.clone();
        let last = row.map(|row| row.epoch);
        let ended = match cx.state.check_available(&scope, row, key) {
            Ok(()) => {
                cx.state.check_room_for_grants(key, 1)?;
                None
            }
            Err(CommandError::AlreadyHeld { epoch }) if self.reissue => Some(epoch),
            Err(CommandError::ScopeHeld { .. } | CommandError::LockDelayed { .. })
                if !self.wait.is_zero() =>
            {
                return self.enqueue(cx, scope);
            }
            Err(error) => return Err(error),
        };
        // Get the epoch first: that can fail, and a refused command must change nothing.
        let epoch = cx.next_epoch(last)?;
        if ended.is_some() {
            cx.spend_grant(&scope);
            cx.state.keep_record_for(&scope, epoch);
        }
        let grant = cx.grant(
            &scope,
            epoch,
            key,
            Some(request_id),
            self.terms.clone(),
            ended.map(|epoch| (key, epoch)),
        )?;
        Ok(Outcome::Granted { grant, new: true })
    }
}

impl Acquire {
    fn enqueue(&self, cx: &mut Applying<'_>, scope: Scope) -> CommandResult {
        let session = SessionKey::from(&self.session);
        let request_id = self.request_id;
        let wait = self.wait;
        cx.state.check_room_for_wait(session, &scope)?;
        let key = WaitKey {
            scope: scope.clone(),
            index: cx.index,
            offset: cx.offset,
        };
        let terms = self.terms.clone();
        cx.state.add_wait(
            key,
            WaitRow {
                session,
                request_id,
                wait,
                terms,
            },
        );
        cx.events.push(StateEvent::WaitBegun {
            scope,
            session,
            request_id,
            wait,
        });
        Ok(Outcome::Waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, grant_terms, request_id, scope, session};

    #[test]
    fn the_stored_form_never_changes() {
        let command = Acquire {
            scope: scope("a"),
            session: session(),
            request_id: request_id(9),
            terms: grant_terms(),
            wait: Wait::from_ms(30_000).unwrap(),
            reissue: true,
        };
        assert_command(
            command,
            "223422320a016112190a1000000000000000000000000000000007120508ac0210021809220a0888\
             27120572756e203728b0ea013001",
        );
    }
}
