//! The steps that several commands share: making and ending grants and waits.

use std::sync::Arc;

use epoch_core::{Cursor, Epoch, Holder, Principal, RequestId, Scope};
use epochd_history::Cause;

use crate::{
    Applying, CommandError, CurrentGrant, GrantEvent, GrantEventKind, GrantOrigin, GrantTerms,
    IssuedGrant, LockDelay, Metadata, ScopeRow, ScopeStatus, SessionKey, SessionState, SpentAs,
    StateEvent, WaitEnd, WaitRow, Wanted,
};

impl Applying<'_> {
    /// Grants a scope at `epoch`, which must come from [`next_epoch`](Self::next_epoch). `replaced`
    /// is the grant that this one ends: the session's own for a reissue, or another session's for a
    /// transfer. The caller must already have marked that grant's request id as spent.
    pub(crate) fn grant(
        &mut self,
        scope: &Scope,
        epoch: Epoch,
        session: SessionKey,
        request_id: Option<RequestId>,
        terms: GrantTerms,
        replaced: Option<(SessionKey, Epoch)>,
    ) -> Result<IssuedGrant, CommandError> {
        let is_transfer = replaced.is_some_and(|(from, _)| from != session);
        let cause = match is_transfer {
            true => Cause::Transferred,
            false => Cause::Reissued,
        };
        let cause = replaced.and_then(|_| self.log_end(scope, cause, None));
        self.begin_grant(scope, epoch, session, request_id, terms, replaced, cause)
    }

    /// Gives a session's only grant the next epoch, and the session a new `holder` if there is one.
    pub(crate) fn reissue(
        &mut self,
        old: IssuedGrant,
        holder: Option<Holder>,
    ) -> Result<IssuedGrant, CommandError> {
        let scope = &old.scope;
        let session = SessionKey::from(&old.session);
        // Get the epoch first: that can fail, and a refused command must change nothing.
        let epoch = self.next_epoch(Some(old.epoch))?;
        self.spend_grant(scope);
        self.state.keep_record_for(scope, epoch);
        // The history must end the old grant under its own holder.
        let cause = self.log_end(scope, Cause::Reissued, None);
        let sessions = &mut self.state.rows.sessions;
        if let Some((holder, row)) = holder.zip(sessions.get(&session).cloned()) {
            sessions.put(session, SessionState { holder, ..row });
        }
        let replaced = Some((session, old.epoch));
        self.begin_grant(scope, epoch, session, None, old.terms, replaced, cause)
    }

    /// The part of [`grant`](Self::grant) that follows the history's leaf for the `replaced` grant.
    #[expect(
        clippy::too_many_arguments,
        reason = "those of `grant`, and its result"
    )]
    fn begin_grant(
        &mut self,
        scope: &Scope,
        epoch: Epoch,
        session: SessionKey,
        request_id: Option<RequestId>,
        terms: GrantTerms,
        replaced: Option<(SessionKey, Epoch)>,
        cause: Option<Cause>,
    ) -> Result<IssuedGrant, CommandError> {
        let plain = &self.state.origin;
        let before = replaced.filter(|(from, _)| *from != session);
        let origin = GrantOrigin {
            leadership: plain.leadership,
            terms,
            before,
            forgotten_write: None,
            run: None,
        };
        let status = ScopeStatus::Held(CurrentGrant {
            session_index: session.index,
            session_offset: session.offset,
            request_id,
            index: self.index,
            offset: self.offset,
            origin: match origin.is_plain() {
                true => Arc::clone(plain),
                false => Arc::new(origin),
            },
        });
        let row = ScopeRow { epoch, status };
        let grant = self
            .state
            .grant_of(scope, &row)
            .ok_or(CommandError::SessionExpired)?;
        self.log_grant(scope, &row);
        self.put_scope(scope, row);
        let kind = before.map_or(GrantEventKind::Granted, |_| GrantEventKind::Transferred);
        let event = GrantEvent {
            ended: replaced.map(|(_, epoch)| epoch),
            cause,
            request_id,
            who: Some((grant.holder.clone(), grant.session)),
            metadata: grant.terms.metadata.clone(),
            from: before.map(|(from, _)| from),
            ended_for: replaced.and_then(|(from, _)| self.state.principal_of(from).cloned()),
            ..self.grant_event(kind, scope, epoch)
        };
        self.events.push(StateEvent::Grant(event));
        Ok(grant)
    }

    /// Marks the request id of a scope's current grant as spent. The caller replaces the row.
    pub(crate) fn spend_grant(&mut self, scope: &Scope) {
        if let Some(held) = self.state.rows.scopes.get(scope).and_then(ScopeRow::held)
            && let Some(request_id) = held.request_id
        {
            self.state.spend(
                held.session(),
                request_id,
                Some(scope.clone()),
                SpentAs::Grant,
            );
        }
    }

    /// Emits the event that a scope is free at `epoch`, naming the grant that ended, if any. The
    /// caller replaces the scope's row afterwards.
    pub(crate) fn grant_ended(
        &mut self,
        kind: GrantEventKind,
        scope: &Scope,
        epoch: Epoch,
        grant: Option<&IssuedGrant>,
        cause: Cause,
        by: Option<&Principal>,
    ) {
        let mut event = self.grant_event(kind, scope, epoch);
        if let Some(grant) = grant {
            let session = SessionKey::from(&grant.session);
            event.ended = Some(grant.epoch);
            event.ended_for = self.state.principal_of(session).cloned();
            event.who = Some((grant.holder.clone(), grant.session));
            event.metadata = grant.terms.metadata.clone();
            if cause == Cause::Replaced {
                event.replaced_by = self.state.replaced_by(session);
            }
        }
        let attempt = event.replaced_by.map(|number| number.to_string());
        event.cause = self.log_end(
            scope,
            cause,
            attempt.as_deref().or(by.map(Principal::as_str)),
        );
        self.events.push(StateEvent::Grant(event));
    }

    fn grant_event(&mut self, kind: GrantEventKind, scope: &Scope, epoch: Epoch) -> GrantEvent {
        // No state is large enough for 2^32 events in one entry.
        self.grant_events = self.grant_events.saturating_add(1);
        let index = self.index;
        let offset = self.grant_events;
        GrantEvent {
            cursor: Cursor { index, offset },
            time_ms: self.state.now_ms,
            kind,
            scope: scope.clone(),
            epoch,
            ended: None,
            cause: None,
            replaced_by: None,
            request_id: None,
            who: None,
            metadata: Metadata::default(),
            ended_for: None,
            from: None,
        }
    }

    /// Frees a scope at `epoch`, and grants it to the earliest wait that wants it, if there is one.
    pub(crate) fn hand_over(&mut self, scope: &Scope, epoch: Epoch) {
        // If no epoch can be issued now, reserve the scope for its waiters with a short delay.
        // Otherwise a newcomer could overtake them later.
        let reserve = |cx: &mut Self| cx.begin_delay(scope, epoch, LockDelay::FOR_WAITERS, None);
        let first = loop {
            let first = self.state.queue(scope).next().map(|(_, wait)| wait.clone());
            let void = first
                .as_ref()
                .and_then(|wait| Some((wait, self.why_void(wait)?)));
            match void {
                None => break first,
                Some(_) if self.allowance.take_ends(1) == 0 => return reserve(self),
                Some((wait, end)) => drop(self.end_wait(wait.session, wait.request_id, end)),
            }
        };
        let next = first.map(|wait| self.next_epoch(Some(epoch)).map(|next| (next, wait)));
        if let Some(Err(CommandError::ClockUntrusted | CommandError::ClockPoisoned)) = next {
            return reserve(self);
        }
        self.put_scope(scope, ScopeRow::free(epoch, LockDelay::default()));
        // If the epochs are exhausted, the waits just time out.
        if let Some(Ok((epoch, wait))) = next {
            self.end_wait(wait.session, wait.request_id, WaitEnd::Granted);
            // The grant cannot fail, because the waiting session is live.
            drop(self.grant(
                scope,
                epoch,
                wait.session,
                Some(wait.request_id),
                wait.terms,
                None,
            ));
        }
    }

    /// Returns how a queued wait must end if it may not be granted any more, or `None` if it is
    /// still valid.
    fn why_void(&self, wait: &WaitRow) -> Option<WaitEnd> {
        if !self.state.has(wait.session) {
            return Some(WaitEnd::SessionEnded);
        }
        let wanted = self.state.wait(wait.session, wait.request_id)?;
        let is_allowed = self.state.session_may_acquire_all(wait.session, &wanted);
        (!is_allowed).then_some(WaitEnd::Cancelled)
    }

    pub(super) fn begin_delay(
        &mut self,
        scope: &Scope,
        epoch: Epoch,
        delay: LockDelay,
        owner: Option<Principal>,
    ) {
        let status = ScopeStatus::Free(delay, owner);
        self.put_scope(scope, ScopeRow { epoch, status });
        let scope = scope.clone();
        self.events.push(StateEvent::DelayBegun {
            scope,
            epoch,
            delay,
        });
    }

    fn put_scope(&mut self, scope: &Scope, row: ScopeRow) {
        let is_delayed = row.delay().is_some();
        let old = self.state.put_scope(scope, row);
        if old.is_some_and(|old| old.delay().is_some()) && !is_delayed {
            let scope = scope.clone();
            self.events.push(StateEvent::DelayEnded { scope });
        }
    }

    /// Takes a wait out of its queue. If the wait expired or was cancelled, its request id is
    /// marked as spent.
    pub(crate) fn end_wait(
        &mut self,
        session: SessionKey,
        request_id: RequestId,
        end: WaitEnd,
    ) -> Option<WaitRow> {
        let (wanted, wait) = self.state.remove_wait(session, request_id)?;
        let scope = match &wanted {
            Wanted::One(scope) => Some(scope),
            Wanted::Any(_) => None,
        };
        let mut spend = |how| self.state.spend(session, request_id, scope.cloned(), how);
        match end {
            WaitEnd::Expired => spend(SpentAs::WaitExpired),
            WaitEnd::Cancelled => spend(SpentAs::WaitCancelled),
            WaitEnd::Granted | WaitEnd::SessionEnded => {}
        }
        let now_ms = self.state.now_ms;
        self.events.push(StateEvent::WaitEnded {
            wanted,
            session,
            principal: self.state.principal_of(session).cloned(),
            request_id,
            end,
            waited_ms: wait
                .since_ms
                .map(|since| now_ms.saturating_sub(since.get())),
        });
        Some(wait)
    }

    /// Cancels the waits that permissions no longer allow: those of one principal, or of all. It checks
    /// only as many waits as the entry's allowance covers. Forbidden waits beyond that number stay
    /// queued but are never granted. They end when their calls end.
    pub(crate) fn end_forbidden_waits(&mut self, of: Option<&Principal>) {
        let state = &*self.state;
        if of.is_some_and(|principal| state.usage(principal).waits == 0) {
            return;
        }
        let allowed = self.allowance.take_ends(state.rows.waits.len());
        let forbidden = state.rows.waits.iter().take(allowed).filter(|(key, wait)| {
            (of.is_none() || state.principal_of(wait.session) == of)
                && state
                    .wanted_by(&key.queue)
                    .is_some_and(|wanted| !state.session_may_acquire_all(wait.session, &wanted))
        });
        for wait in forbidden.map(|(_, wait)| wait.clone()).collect::<Vec<_>>() {
            self.end_wait(wait.session, wait.request_id, WaitEnd::Cancelled);
        }
    }
}
