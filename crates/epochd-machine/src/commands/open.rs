//! Opening a session.

use std::sync::Arc;

use epoch_core::{AttemptNumber, Holder, OpenId, Principal, SessionId};

use crate::{
    Applying, AttemptTerms, CommandError, CommandKind, CommandResult, Format, Outcome,
    SessionAttempt, SessionKey, SessionState, SessionTotals, StateEvent, TASK_SESSIONS_MAX,
    TaskKey, Ttl, Verb, stored_struct,
};

/// Opens a session, or finds the live one with the same open id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Open {
    /// The id that the client chose for this open.
    pub open_id: OpenId,
    /// Whom the session acts for.
    pub holder: Holder,
    /// The session's time to live.
    pub ttl: Ttl,
    /// How long keepalives may renew the session without reporting progress.
    pub stall_limit: Option<Ttl>,
    /// The caller, if known. The session acts with its permissions.
    pub principal: Option<Principal>,
    /// The SHA-256 thumbprint (RFC 7638) of the holder's key.
    pub holder_key: Option<[u8; 32]>,
    /// The task's attempt that the session belongs to. It replaces the sessions of the task's lower
    /// attempts.
    pub attempt: Option<AttemptTerms>,
}

stored_struct!(Open as Open { open_id, holder, ttl as ttl_ms, stall_limit as stall_limit_ms, principal, holder_key, attempt });

impl CommandKind for Open {
    fn format(&self) -> Format {
        AttemptTerms::format_of(self.attempt.as_ref())
    }

    fn weight(&self) -> usize {
        self.attempt.as_ref().map_or(1, |_| crate::ENDS_PER_SESSION)
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let (session, new) = self.find_or_create(cx)?;
        Ok(Outcome::Opened {
            session,
            ttl: self.ttl,
            stall_limit: self.stall_limit,
            holder: self.holder.clone(),
            new,
        })
    }
}

impl Open {
    /// Returns the session, and whether it is new.
    pub(super) fn find_or_create(
        &self,
        cx: &mut Applying<'_>,
    ) -> Result<(SessionId, bool), CommandError> {
        let principal = self.principal.as_ref();
        let owns = principal.is_some_and(|principal| principal.owns(&self.holder));
        if !(cx.state.is_open() || (owns && cx.state.allows_somewhere(principal, Verb::Acquire))) {
            return Err(CommandError::PermissionDenied);
        }
        let sessions = &cx.state.rows.sessions;
        let found = sessions
            .index
            .open_ids
            .get(&(self.principal.clone(), self.open_id));
        let (key, new) = match found {
            Some(key)
                if sessions
                    .get(key)
                    .is_some_and(|session| self.asks_for(session)) =>
            {
                (*key, false)
            }
            Some(_) => return Err(CommandError::OpenIdReused),
            None => (self.create(cx)?, true),
        };
        cx.events.push(StateEvent::SessionOpened {
            session: key,
            ttl: self.ttl,
            new,
        });
        Ok((key.with(self.open_id), new))
    }

    fn asks_for(&self, session: &SessionState) -> bool {
        // Do not compare the retention: a retry may reach a leader with another setting.
        let named = |terms: &AttemptTerms| (terms.task.clone(), terms.number);
        let is_same_attempt =
            session.attempt_terms().map(named) == self.attempt.as_ref().map(named);
        is_same_attempt
            && (
                &session.holder,
                session.ttl,
                session.stall_limit,
                session.holder_key,
            ) == (&self.holder, self.ttl, self.stall_limit, self.holder_key)
    }

    /// Refuses an attempt below the task's highest. For an attempt above it, ends the sessions of
    /// the earlier attempt. A task's first retry needs a place among the remembered tasks.
    /// Returns the new session's terms.
    fn begin_attempt(
        &self,
        cx: &mut Applying<'_>,
        attempt: &AttemptTerms,
    ) -> Result<AttemptTerms, CommandError> {
        let principal = self.principal.as_ref();
        let task = TaskKey::new(principal, &attempt.task);
        let highest = cx
            .state
            .highest_attempt(&task)
            .unwrap_or(AttemptNumber::FIRST);
        if highest > attempt.number {
            return Err(CommandError::AttemptReplaced { highest });
        }
        // The sessions of one attempt share one place, or have none. So the first one decides.
        let first = cx.state.running_attempt(&task).filter(|first| {
            first.number == attempt.number && first.is_remembered() != attempt.is_remembered()
        });
        let terms = first.unwrap_or(attempt).clone();
        if terms.is_remembered() {
            cx.state.check_room_for_task(&task)?;
        }
        let running: Vec<_> = cx.state.sessions_of_task(&task).collect();
        if highest < attempt.number && !running.is_empty() {
            // The new session takes the place of the replaced ones, so it adds nothing to the
            // quota. Otherwise stuck attempts could fill the quota, and so block the later attempts
            // that should replace them.
            cx.state.check_session_quota(principal, 0)?;
            cx.replace_sessions(&running, attempt.number)?;
        } else if running.len() < TASK_SESSIONS_MAX {
            cx.state.check_session_quota(principal, 1)?;
            cx.state.rows.tasks.remove(&task);
        } else {
            return Err(CommandError::TaskSessionLimit);
        }
        Ok(terms)
    }

    fn create(&self, cx: &mut Applying<'_>) -> Result<SessionKey, CommandError> {
        let terms = if let Some(attempt) = &self.attempt {
            Some(self.begin_attempt(cx, attempt)?)
        } else {
            cx.state.check_session_quota(self.principal.as_ref(), 1)?;
            None
        };
        let attempt = terms.map(|terms| SessionAttempt {
            terms,
            replaced_by: None,
        });
        let index = cx.index;
        let offset = cx.offset;
        let key = SessionKey { index, offset };
        let session = SessionState {
            open_id: self.open_id,
            holder: self.holder.clone(),
            ttl: self.ttl,
            stall_limit: self.stall_limit,
            principal: self.principal.clone(),
            holder_key: self.holder_key,
            attempt: attempt.map(Arc::new),
            forgotten: 0,
            ending: None,
            owned: SessionTotals::default(),
        };
        cx.state.rows.sessions.put(key, session);
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, attempt, forgotten, principal, session};

    #[test]
    fn the_stored_form_never_changes() {
        let command = Open {
            open_id: session().open_id,
            holder: Holder::parse("agent").unwrap(),
            ttl: Ttl::from_ms(10_000).unwrap(),
            stall_limit: Ttl::from_ms(60_000).ok(),
            principal: Some(principal("p")),
            holder_key: Some([7; 32]),
            attempt: None,
        };
        let retry = Open {
            holder_key: None,
            attempt: Some(attempt("t", 2)),
            ..command.clone()
        };
        assert_eq!(retry.format(), Format::FOURTH);
        let forgotten = Open {
            attempt: Some(forgotten(attempt("t", 2))),
            ..retry.clone()
        };
        assert_eq!(forgotten.format(), Format::SIXTH);
        assert_command(
            forgotten,
            "222c0a2a0a100000000000000000000000000000000712056167656e7418904e20e0d4032a01703a\
             050a01741002",
        );
        assert_command(
            retry,
            "222f0a2d0a100000000000000000000000000000000712056167656e7418904e20e0d4032a01703a\
             080a0174100218e807",
        );
        assert_command(
            command,
            "22470a450a100000000000000000000000000000000712056167656e7418904e20e0d4032a017032\
             200707070707070707070707070707070707070707070707070707070707070707",
        );
    }
}
