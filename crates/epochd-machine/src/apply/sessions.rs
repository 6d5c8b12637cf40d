//! Ending sessions, in as many log entries as that takes.
//!
//! A session counts as ended from the first of those entries on. Its grants keep their scopes until
//! they are swept, and its waits are never granted.

use std::sync::Arc;

use epoch_core::AttemptNumber;
use epochd_history::Cause;

use crate::{Applying, CommandError, Ending, GrantEventKind, SessionKey, StateEvent, WaitEnd};

impl Applying<'_> {
    /// Ends a session. If the session was live, returns how many grants it had.
    pub(crate) fn end_session(&mut self, session: SessionKey, ending: Ending) -> Option<usize> {
        let row = self.state.rows.sessions.get(&session);
        let row = row.filter(|row| row.ending.is_none())?;
        let grants = count(row.owned.grants);
        let attempt = row.task().zip(row.attempt.clone());
        self.allowance.begin_session();
        if !self.clear_session(session, ending) {
            self.mark_ended(session, ending, None);
        }
        let expired = ending.expired;
        self.events
            .push(StateEvent::SessionEnded { session, expired });
        if let Some((task, attempt)) = attempt
            && self.state.sessions_of_task(&task).next().is_none()
        {
            let has_evicted = self.state.remember_attempt(task, &attempt.terms);
            self.events
                .extend(has_evicted.then_some(StateEvent::TaskEvicted));
        }
        Some(grants)
    }

    /// Ends the live sessions of a lower attempt. Their holders may still be working, so lock delays apply
    /// as after an expiry.
    pub(crate) fn replace_sessions(
        &mut self,
        sessions: &[SessionKey],
        by: AttemptNumber,
    ) -> Result<(), CommandError> {
        if !self.allowance.take_attempt(sessions.len()) {
            return Err(CommandError::ReplacementLimit);
        }
        let ending = Ending {
            expired: true,
            stalled: false,
        };
        self.events.push(StateEvent::AttemptReplaced);
        // Mark all sessions as ended first, so that none of them is handed a scope that another one
        // gives up.
        for session in sessions {
            self.mark_ended(*session, ending, Some(by));
        }
        self.allowance.begin_session();
        for &session in sessions {
            self.clear_session(session, ending);
            self.events.push(StateEvent::SessionEnded {
                session,
                expired: false,
            });
        }
        Ok(())
    }

    fn mark_ended(
        &mut self,
        session: SessionKey,
        ending: Ending,
        replaced_by: Option<AttemptNumber>,
    ) {
        if let Some(mut row) = self.state.rows.sessions.get(&session).cloned() {
            row.ending = Some(ending);
            if let Some(attempt) = &mut row.attempt {
                Arc::make_mut(attempt).replaced_by = replaced_by;
            }
            self.state.rows.sessions.put(session, row);
        }
    }

    /// Continues to clear the sessions that have ended, the smallest first.
    pub(crate) fn sweep(&mut self) {
        while let Some((session, ending)) = self.state.smallest_ending() {
            // The session's own row counts against the allowance too, or a sweep could remove any
            // number of empty sessions.
            if !self.clear_session(session, ending) || self.allowance.take_ends(1) == 0 {
                return;
            }
        }
    }

    /// Ends a session's grants and waits, as many as the entry's allowance covers. If none are left,
    /// removes the session and returns true.
    fn clear_session(&mut self, session: SessionKey, ending: Ending) -> bool {
        // End the waits first, so that no scope is handed over to this session.
        let is_clear = self.clear_waits(session)
            && self.clear_grants(session, ending)
            && self.clear_spent_ids(session)
            && self.clear_steps(session);
        if is_clear {
            self.state.rows.sessions.remove(&session);
        }
        is_clear
    }

    fn clear_waits(&mut self, session: SessionKey) -> bool {
        let all = count(self.state.owned_by(session).waits);
        let allowed = self.allowance.take_ends(all);
        let waits = self.state.waits_of(session, None).take(allowed);
        for request_id in waits.map(|(id, _)| id).collect::<Vec<_>>() {
            self.end_wait(session, request_id, WaitEnd::SessionEnded);
        }
        allowed == all
    }

    fn clear_grants(&mut self, session: SessionKey, Ending { expired, stalled }: Ending) -> bool {
        let (kind, cause) = match expired {
            true if self.state.replaced_by(session).is_some() => {
                (GrantEventKind::Expired, Cause::Replaced)
            }
            true => (GrantEventKind::Expired, Cause::Ttl),
            false => (GrantEventKind::Released, Cause::Closed),
        };
        let cause = if stalled { Cause::StallLimit } else { cause };
        let all = count(self.state.owned_by(session).grants);
        let allowed = self.allowance.take_ends(all);
        let scopes = self.state.grants_of(session, None).take(allowed);
        for grant in scopes
            .filter_map(|scope| self.state.held(scope))
            .collect::<Vec<_>>()
        {
            let scope = &grant.scope;
            let epoch = grant.epoch;
            let delay = grant.terms.lock_delay;
            self.grant_ended(kind, scope, epoch, Some(&grant), cause, None);
            match expired && !delay.is_zero() {
                true => self.begin_delay(scope, epoch, delay, self.state.delay_owner(session)),
                false => self.hand_over(scope, epoch),
            }
        }
        allowed == all
    }

    fn clear_spent_ids(&mut self, session: SessionKey) -> bool {
        let all = count(self.state.owned_by(session).spent);
        let allowed = self.allowance.take_spent_ids(all);
        for request_id in self
            .state
            .spent_of(session)
            .take(allowed)
            .collect::<Vec<_>>()
        {
            self.state.rows.spent.remove(&(session, request_id));
        }
        let left = u32::try_from(all - allowed).unwrap_or(u32::MAX);
        self.state
            .count_in_session(session, |owned| owned.spent = left);
        left == 0
    }

    /// Removing a step's row takes as much work as removing a spent request id.
    fn clear_steps(&mut self, session: SessionKey) -> bool {
        let steps = self.state.steps_of(session);
        let steps: Vec<_> = steps.map(|(step, _)| step).collect();
        let allowed = self.allowance.take_spent_ids(steps.len());
        for step in steps.iter().take(allowed) {
            self.state.rows.steps.remove(&(session, *step));
        }
        allowed == steps.len()
    }
}

fn count(rows: u32) -> usize {
    usize::try_from(rows).unwrap_or(usize::MAX)
}
