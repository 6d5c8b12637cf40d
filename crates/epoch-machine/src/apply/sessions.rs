//! Ending sessions, in as many log entries as that takes.
//!
//! A session is dead from the first of them on. Its grants keep their scopes until they are swept, and its
//! waits are never granted.

use epoch_history::Cause;

use crate::{Applying, Ending, GrantEventKind, SessionKey, SessionState, StateEvent, WaitEnd};

impl Applying<'_> {
    /// Ends a session. Returns how many grants it had, if it was live.
    pub(crate) fn end_session(&mut self, session: SessionKey, ending: Ending) -> Option<usize> {
        let row = self.state.rows.sessions.get(&session);
        let grants = count(row.filter(|row| row.ending.is_none())?.owned.grants);
        self.allowance.begin_session();
        if !self.clear_session(session, ending) {
            let row = SessionState {
                ending: Some(ending),
                ..self.state.rows.sessions.get(&session)?.clone()
            };
            self.state.rows.sessions.put(session, row);
        }
        let expired = ending.expired;
        self.events
            .push(StateEvent::SessionEnded { session, expired });
        Some(grants)
    }

    /// Goes on with the sessions that have ended, the smallest first.
    pub(crate) fn sweep(&mut self) {
        while let Some((session, ending)) = self.state.smallest_ending() {
            // The session's own row counts too, or a sweep could remove any number of empty ones.
            if !self.clear_session(session, ending) || self.allowance.take_ends(1) == 0 {
                return;
            }
        }
    }

    /// Ends what a session owns, as far as the allowance goes. If that was all, removes the session and
    /// returns true.
    fn clear_session(&mut self, session: SessionKey, ending: Ending) -> bool {
        // Waits first, so that nothing is handed over to this session.
        let is_clear = self.clear_waits(session)
            && self.clear_grants(session, ending)
            && self.clear_spent_ids(session);
        if is_clear {
            self.state.rows.sessions.remove(&session);
        }
        is_clear
    }

    fn clear_waits(&mut self, session: SessionKey) -> bool {
        let all = count(self.state.owned_by(session).waits);
        let allowed = self.allowance.take_ends(all);
        let waits = self.state.waits_of(session, None).take(allowed);
        for request_id in Vec::from_iter(waits.map(|(id, _)| id)) {
            self.end_wait(session, request_id, WaitEnd::SessionEnded);
        }
        allowed == all
    }

    fn clear_grants(&mut self, session: SessionKey, Ending { expired, stalled }: Ending) -> bool {
        let (kind, cause) = match expired {
            true => (GrantEventKind::Expired, Cause::Ttl),
            false => (GrantEventKind::Released, Cause::Closed),
        };
        let cause = if stalled { Cause::StallLimit } else { cause };
        let all = count(self.state.owned_by(session).grants);
        let allowed = self.allowance.take_ends(all);
        let scopes = self.state.grants_of(session, None).take(allowed);
        for grant in Vec::from_iter(scopes.filter_map(|scope| self.state.held(scope))) {
            let scope = &grant.scope;
            let epoch = grant.epoch;
            let delay = grant.terms.lock_delay;
            let ended = Some((epoch, (grant.holder, grant.session)));
            self.grant_ended(kind, scope, epoch, ended, cause, None);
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
        for request_id in Vec::from_iter(self.state.spent_of(session).take(allowed)) {
            self.state.rows.spent.remove(&(session, request_id));
        }
        let left = u32::try_from(all - allowed).unwrap_or(u32::MAX);
        self.state
            .count_in_session(session, |owned| owned.spent = left);
        left == 0
    }
}

fn count(rows: u32) -> usize {
    usize::try_from(rows).unwrap_or(usize::MAX)
}
