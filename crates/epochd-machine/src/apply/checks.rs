//! The checks that several commands share: ownership, request ids, permissions and quotas. They
//! change nothing, so the API can also run them on a read.

use epoch_core::{Epoch, Principal, RequestId, Scope, SessionId};

use crate::{
    CommandError, GrantTerms, IssuedGrant, Limits, QUEUE_MAX, Queue, SESSIONS_MAX, ScopeRow,
    SessionKey, SpentAs, State, Usage, Verb, WAITS_MAX, Wanted, epoch_rule, grants_max,
};

type Checked = Result<(), CommandError>;

/// What a request id is bound to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestStatus {
    /// The request id has not been used.
    New,
    /// A current grant.
    Granted(Box<IssuedGrant>),
    /// A wait.
    Waiting,
}

impl State {
    /// Returns what the request id of an acquire is already bound to, such as a grant or a wait.
    ///
    /// # Errors
    /// Fails if the session has ended, or if the id was used for another request, is too old, or is
    /// spent.
    pub fn request(
        &self,
        wanted: &Wanted,
        session: &SessionId,
        request_id: RequestId,
        terms: &GrantTerms,
    ) -> Result<RequestStatus, CommandError> {
        let key = SessionKey::from(session);
        let reused = CommandError::RequestIdReused;
        let forgotten = self
            .session(session)
            .ok_or(CommandError::SessionExpired)?
            .forgotten;
        if let Some(grant) = self.granted(key, request_id) {
            let same = wanted.contains(&grant.scope) && grant.terms == *terms;
            return same
                .then(|| RequestStatus::Granted(Box::new(grant)))
                .ok_or(reused);
        }
        if let Some(wait) = self.rows.waits.index.by_request.get(&(key, request_id)) {
            let same = wait.queue == wanted.queue()
                && self
                    .rows
                    .waits
                    .get(wait)
                    .is_some_and(|row| row.terms == *terms);
            return same.then_some(RequestStatus::Waiting).ok_or(reused);
        }
        match self.rows.spent.get(&(key, request_id)) {
            Some(spent) if spent.scope.iter().any(|scope| !wanted.contains(scope)) => Err(reused),
            Some(spent) => Err(match spent.spent_as {
                SpentAs::Grant => CommandError::Superseded {
                    epoch: spent
                        .scope
                        .as_ref()
                        .and_then(|scope| self.last_epoch(scope)),
                },
                SpentAs::WaitExpired => CommandError::WaitExpired,
                SpentAs::WaitCancelled => CommandError::WaitCancelled,
            }),
            None if request_id.get() <= forgotten => {
                Err(CommandError::RequestIdTooOld { forgotten })
            }
            None => Ok(RequestStatus::New),
        }
    }

    /// Returns the grant that `session` holds in `scope` at `epoch`. If the session does not hold the
    /// scope and may not acquire it, the scope is treated as never granted, so that the error reveals
    /// nothing.
    ///
    /// # Errors
    /// Fails if the session has ended, or if the grant has ended, belongs to another session, or
    /// was never made.
    pub fn current_grant(
        &self,
        scope: &Scope,
        session: &SessionId,
        epoch: Epoch,
    ) -> Result<IssuedGrant, CommandError> {
        self.session(session).ok_or(CommandError::SessionExpired)?;
        let key = SessionKey::from(session);
        let (scope, row) = self.scope_row(scope);
        let row =
            row.filter(|row| row.holder() == Some(key) || self.session_may_acquire(key, scope));
        match row
            .filter(|row| row.epoch == epoch)
            .and_then(|row| self.grant_of(scope, row))
        {
            Some(grant) if grant.session == *session => Ok(grant),
            Some(_) => Err(CommandError::NotTheHolder { epoch }),
            None => Err(self.why_not_current(row, epoch)),
        }
    }

    /// Returns the error for an `epoch` that does not belong to the scope's current grant. `row` is the
    /// scope's row, if it has one.
    pub(crate) fn why_not_current(&self, row: Option<&ScopeRow>, epoch: Epoch) -> CommandError {
        match row.map(|row| row.epoch) {
            last if self.is_above(last, epoch) => CommandError::EpochUnknown { epoch },
            last => CommandError::Superseded {
                epoch: last.filter(|last| *last > epoch),
            },
        }
    }

    /// Whether `epoch` is higher than every epoch that this state can have issued in `scope`.
    #[must_use]
    pub fn is_unknown(&self, scope: &Scope, epoch: Epoch) -> bool {
        self.is_above(self.last_epoch(scope), epoch)
    }

    /// Whether `epoch` is above every epoch issued in a scope whose last epoch is `last`. If the scope
    /// has no row, any epoch that is old enough for its row to have been removed may have been issued.
    fn is_above(&self, last: Option<Epoch>, epoch: Epoch) -> bool {
        last.map_or(!epoch_rule::forgettable(epoch, self.now_ms), |last| {
            epoch > last
        })
    }

    /// Checks that the session is live and may acquire the scope. Call it before looking at the
    /// scope, so that no other error reveals anything about the scope.
    pub(crate) fn check_may_acquire(&self, session: &SessionId, scope: &Scope) -> Checked {
        let session = self.session(session).ok_or(CommandError::SessionExpired)?;
        let allowed = self.allows(session.principal.as_ref(), Verb::Acquire, scope);
        ensure(allowed, CommandError::PermissionDenied)
    }

    /// Like [`check_may_acquire`](Self::check_may_acquire), for each scope that is wanted.
    pub(crate) fn check_may_acquire_all(&self, session: &SessionId, wanted: &Wanted) -> Checked {
        let principal = self.session(session).map(|row| row.principal.as_ref());
        let principal = principal.ok_or(CommandError::SessionExpired)?;
        let allowed = match wanted {
            Wanted::One(scope) => self.allows(principal, Verb::Acquire, scope),
            Wanted::Any(set) => self.allows_set(principal, Verb::Acquire, set),
        };
        ensure(allowed, CommandError::PermissionDenied)
    }

    /// Checks that a session could be granted the scope without waiting, given the scope's row.
    pub(crate) fn check_available(
        &self,
        scope: &Scope,
        row: Option<&ScopeRow>,
        session: SessionKey,
    ) -> Checked {
        let Some(row @ &ScopeRow { epoch, .. }) = row else {
            return Ok(());
        };
        ensure(
            row.holder() != Some(session),
            CommandError::AlreadyHeld { epoch },
        )?;
        ensure(
            self.wait_in(&Queue::Scope(scope.clone()), session)
                .is_none(),
            CommandError::AlreadyWaiting,
        )?;
        ensure(row.held().is_none(), CommandError::ScopeHeld { epoch })?;
        ensure(row.is_available(), CommandError::LockDelayed { epoch })
    }

    /// Checks that there is room for another session. Opening that session would raise its principal's
    /// count of sessions by `more`.
    pub(crate) fn check_session_quota(
        &self,
        principal: Option<&Principal>,
        more: usize,
    ) -> Checked {
        let (usage, limits) = self.quota(principal);
        ensure(
            fits(usage.sessions, more, limits.sessions),
            CommandError::PrincipalSessionLimit,
        )?;
        ensure(
            self.rows.sessions.len() < SESSIONS_MAX,
            CommandError::SessionLimit,
        )
    }

    /// Checks that the session's principal may have `more` grants. Waits count as grants, so that a
    /// handover never takes a principal over its limit. Scopes that are still in a lock delay after one
    /// of the principal's sessions ended count too.
    pub(crate) fn check_grant_quota(&self, session: SessionKey, more: usize) -> Checked {
        let principal = self.principal_of(session);
        let (usage, limits) = self.quota(principal);
        let delays = principal.map_or(0, |principal| self.delays_of(principal));
        ensure(
            fits(usage.grants + usage.waits + delays, more, limits.grants),
            CommandError::PrincipalGrantLimit,
        )
    }

    pub(crate) fn check_room_for_grants(&self, session: SessionKey, more: usize) -> Checked {
        self.check_grant_quota(session, more)?;
        ensure(
            self.grants_and_delays() + more <= grants_max(self.format()),
            CommandError::GrantLimit,
        )
    }

    pub(crate) fn check_room_for_wait(&self, session: SessionKey, queue: &Queue) -> Checked {
        self.check_grant_quota(session, 1)?;
        let (usage, limits) = self.quota(self.principal_of(session));
        ensure(
            fits(usage.waits, 1, limits.waits),
            CommandError::PrincipalWaitLimit,
        )?;
        ensure(
            self.own_queue_length(queue) < QUEUE_MAX,
            CommandError::QueueFull,
        )?;
        ensure(self.rows.waits.len() < WAITS_MAX, CommandError::WaitLimit)
    }

    /// A principal's usage and limits. A session without a principal has no limits.
    fn quota(&self, principal: Option<&Principal>) -> (Usage, Limits) {
        principal
            .map(|who| (self.usage(who), self.limits(who)))
            .unwrap_or_default()
    }
}

fn ensure(holds: bool, error: CommandError) -> Checked {
    holds.ok_or(error)
}

fn fits(used: u32, more: usize, limit: Option<u32>) -> bool {
    let more = u32::try_from(more).unwrap_or(u32::MAX);
    limit.is_none_or(|limit| used.saturating_add(more) <= limit)
}
