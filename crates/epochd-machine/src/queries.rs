//! Reads that the API serves: scopes, sessions and paged lists. A page size of 0 counts as 1, since an
//! empty page would have no position to continue from.

use std::cell::Cell;
use std::collections::BTreeSet;

use epoch_core::{Epoch, Holder, Position, Principal, RequestId, Scope, SessionHash, SessionId};
use epochd_history::{LoggedGrant, Query, Scopes};

use crate::{
    AuditRecord, IssuedGrant, Leadership, Metadata, Permission, Prefix, ScopeRecord, ScopeRow,
    SessionKey, SessionState, State, WaitKey, Wanted,
};

/// The most rows that one page looks at, so that a page stays quick even if its filter rarely
/// matches.
const SCANNED_MAX: usize = 10_000;
/// Listing a session's wait means counting the waits ahead of it in its queue. A page ends early
/// once it has counted this many in total.
const AHEAD_MAX: usize = 100_000;

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T, C> {
    /// The page's items, in the list's order.
    pub items: Vec<T>,
    /// Where to continue; `None` at the end.
    pub next: Option<C>,
}

impl<T, C> Page<T, C> {
    /// Builds a page. Each row is a cursor with an item, or with `None` if a filter has dropped the
    /// row.
    fn of(rows: impl Iterator<Item = (C, Option<T>)>, limit: usize) -> Self {
        Self::until(rows, limit, || false)
    }

    /// Like [`Self::of`], but the page also ends once `is_full` returns true, provided that it has
    /// an item.
    fn until(
        rows: impl Iterator<Item = (C, Option<T>)>,
        limit: usize,
        is_full: impl Fn() -> bool,
    ) -> Self {
        let mut items = Vec::new();
        let mut next = None;
        for (scanned, (cursor, item)) in rows.enumerate() {
            let is_full = items.len() == limit.max(1) || (scanned > 0 && is_full());
            if is_full || (scanned >= SCANNED_MAX && items.len() < scanned) {
                return Self { items, next };
            }
            next = Some(cursor);
            items.extend(item);
        }
        Self { items, next: None }
    }
}

/// The public view of a scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScopeState {
    /// The scope's name.
    pub scope: Scope,
    /// The scope's current grant.
    pub held: Option<GrantSummary>,
    /// Whether the scope is in its lock delay.
    pub delayed: bool,
    /// How many waits want the scope.
    pub waiting: usize,
    /// The front of the queue.
    pub queue: Vec<QueuedWait>,
}

/// The public view of a current grant. It hides the session id, which is a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantSummary {
    /// The grant's epoch.
    pub epoch: Epoch,
    /// The grant's holder.
    pub holder: Holder,
    /// The hash of the holding session's id.
    pub session: SessionHash,
    /// The grant's log position.
    pub position: Position,
    /// The holder's metadata.
    pub metadata: Metadata,
}

/// The public view of a wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuedWait {
    /// Who waits.
    pub holder: Holder,
    /// The hash of the waiting session's id.
    pub session: SessionHash,
}

/// A grant or a wait of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionItem {
    /// A current grant.
    Grant(IssuedGrant),
    /// A wait.
    Wait {
        /// What it waits for.
        wanted: Wanted,
        /// The id of the acquire.
        request_id: RequestId,
        /// How many earlier waits there are for the scope, or for the same set.
        ahead: usize,
    },
}

/// A position among a session's items. Grants come first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum SessionCursor {
    /// A grant, identified by its request id and its scope. A transferred grant may have no request
    /// id.
    Grant(Option<RequestId>, Scope),
    /// A wait, by its request id.
    Wait(RequestId),
}

impl State {
    /// Returns one scope, with the first `queue_limit` waits of its queue.
    #[must_use]
    pub fn scope(&self, scope: &Scope, queue_limit: usize) -> ScopeState {
        let queue = self.queue(scope).take(queue_limit).filter_map(|(_, wait)| {
            let (holder, id) = self.holder_of(wait.session)?;
            let session = id.hash();
            Some(QueuedWait { holder, session })
        });
        ScopeState {
            queue: queue.collect(),
            ..self.scope_state(scope, self.rows.scopes.get(scope))
        }
    }

    fn scope_state(&self, scope: &Scope, row: Option<&ScopeRow>) -> ScopeState {
        ScopeState {
            scope: scope.clone(),
            held: row
                .and_then(|row| self.grant_of(scope, row))
                .map(|grant| GrantSummary {
                    epoch: grant.epoch,
                    holder: grant.holder,
                    session: grant.session.hash(),
                    position: grant.position,
                    metadata: grant.terms.metadata,
                }),
            delayed: row.is_some_and(|row| row.delay().is_some()),
            waiting: self.queue_length(scope),
            queue: Vec::new(),
        }
    }

    /// The current grant of a scope.
    #[must_use]
    pub fn held(&self, scope: &Scope) -> Option<IssuedGrant> {
        self.grant_of(scope, self.rows.scopes.get(scope)?)
    }

    /// The current grant under a session's request id.
    #[must_use]
    pub fn granted(&self, session: SessionKey, request_id: RequestId) -> Option<IssuedGrant> {
        self.held(self.scope_held_by(session, request_id)?)
    }

    pub(crate) fn grant_of(&self, scope: &Scope, row: &ScopeRow) -> Option<IssuedGrant> {
        let held = row.held()?;
        let session = self.rows.sessions.get(&held.session())?;
        Some(IssuedGrant {
            scope: scope.clone(),
            epoch: row.epoch,
            holder: session.holder.clone(),
            session: held.session().with(session.open_id),
            holder_key: session.holder_key,
            request_id: held.request_id,
            position: self.position(held.origin.leadership, held.index, held.offset),
            terms: held.origin.terms.clone(),
        })
    }

    pub(crate) fn position(&self, leadership: Leadership, index: u64, offset: u32) -> Position {
        Position {
            group: self.group,
            term: leadership.term,
            leader: leadership.node,
            index,
            offset,
        }
    }

    /// Returns the held scopes that begin with `prefix`, in byte order and without their queues. If
    /// `holder` is given, only that holder's scopes are listed.
    #[must_use]
    pub fn list(
        &self,
        prefix: &str,
        holder: Option<&Holder>,
        after: Option<&Scope>,
        limit: usize,
    ) -> Page<ScopeState, Scope> {
        let is_reached = |scope: &Scope| scope.as_str() >= prefix && Some(scope) > after;
        let rows = self.rows.scopes.iter_from(is_reached);
        let rows = rows.take_while(|(scope, _)| scope.as_str().starts_with(prefix));
        let rows = rows.map(|(scope, row)| {
            let session = row.holder().and_then(|key| self.rows.sessions.get(&key));
            let wanted =
                session.filter(|session| holder.is_none_or(|only| *only == session.holder));
            (
                scope.clone(),
                wanted.map(|_| self.scope_state(scope, Some(row))),
            )
        });
        Page::of(rows, limit)
    }

    /// Returns the scopes that begin with `prefix` and are in their lock delay, in byte order.
    #[must_use]
    pub fn list_delayed(
        &self,
        prefix: &str,
        after: Option<&Scope>,
        limit: usize,
    ) -> Page<ScopeState, Scope> {
        let is_reached = |scope: &Scope| scope.as_str() >= prefix && Some(scope) > after;
        let scopes = self.rows.scopes.index.delayed.iter_from(is_reached);
        let scopes = scopes.take_while(|scope| scope.as_str().starts_with(prefix));
        Page::of(
            scopes.map(|scope| (scope.clone(), Some(self.scope(scope, 0)))),
            limit,
        )
    }

    /// Returns the records with a value whose scopes begin with `prefix`, in byte order.
    #[must_use]
    pub fn list_records(
        &self,
        prefix: &str,
        after: Option<&Scope>,
        limit: usize,
    ) -> Page<(&Scope, &ScopeRecord), &Scope> {
        let is_reached = |scope: &Scope| scope.as_str() >= prefix && Some(scope) > after;
        let rows = self.rows.records.iter_from(is_reached);
        let rows = rows.take_while(|(scope, _)| scope.as_str().starts_with(prefix));
        let rows = rows.map(|(scope, record)| {
            let is_live = record.value.is_some() && !self.has_expired(scope, record, self.now_ms);
            (scope, is_live.then_some((scope, record)))
        });
        Page::of(rows, limit)
    }

    /// Returns the current grants that match a history query, ordered by scope.
    #[must_use]
    pub fn held_grants(
        &self,
        query: &Query,
        after: Option<&Scope>,
        limit: usize,
    ) -> Page<LoggedGrant<'_>, &Scope> {
        let (Scopes::One(first) | Scopes::Prefix(first)) = &query.scopes;
        let is_reached = |scope: &Scope| scope.as_str() >= first.as_str() && Some(scope) > after;
        let rows = self.rows.scopes.iter_from(is_reached);
        let rows = rows.take_while(|(scope, _)| query.scopes.contain(scope.as_str()));
        let is_selected = |grant: &LoggedGrant<'_>| query.selects_held(grant, self.now_ms);
        Page::of(
            rows.map(|(scope, row)| (scope, self.logged(scope, row).filter(is_selected))),
            limit,
        )
    }

    /// The live sessions that are `wanted`.
    #[must_use]
    pub fn list_sessions(
        &self,
        wanted: impl Fn(&SessionState) -> bool,
        last: Option<SessionKey>,
        limit: usize,
    ) -> Page<(SessionKey, &SessionState), SessionKey> {
        let is_listed = |row: &SessionState| row.ending.is_none() && wanted(row);
        let rows = self.sessions_after(last);
        Page::of(
            rows.map(|(key, row)| (key, is_listed(row).then_some((key, row)))),
            limit,
        )
    }

    /// Returns a session's grants and waits; `None` if the session is gone.
    #[must_use]
    pub fn session_page(
        &self,
        id: &SessionId,
        last: Option<&SessionCursor>,
        limit: usize,
    ) -> Option<Page<SessionItem, SessionCursor>> {
        self.session(id)?;
        let (last_grant, last_wait) = match last.cloned() {
            Some(SessionCursor::Grant(request_id, scope)) => (Some((request_id, scope)), None),
            Some(SessionCursor::Wait(request_id)) => (None, Some(request_id)),
            None => (None, None),
        };
        let scopes = self
            .grants_of(id.into(), last_grant)
            .take_while(|_| last_wait.is_none());
        let grants = scopes.filter_map(|scope| self.held(scope)).map(|grant| {
            let cursor = SessionCursor::Grant(grant.request_id, grant.scope.clone());
            (cursor, Some(SessionItem::Grant(grant)))
        });
        let counted = Cell::new(0);
        let waits = self
            .waits_of(id.into(), last_wait)
            .filter_map(|(request_id, key)| {
                let is_ahead = |(other, _): &(&WaitKey, _)| other.arrival() < key.arrival();
                let ahead = match key.queue.scope() {
                    Some(scope) => self.queue(scope).take_while(is_ahead).count(),
                    None => self
                        .own_queue(key.queue.clone())
                        .take_while(is_ahead)
                        .count(),
                };
                counted.set(counted.get() + ahead);
                let item = SessionItem::Wait {
                    wanted: self.wanted_by(&key.queue)?,
                    request_id,
                    ahead,
                };
                Some((SessionCursor::Wait(request_id), Some(item)))
            });
        Some(Page::until(grants.chain(waits), limit, || {
            counted.get() > AHEAD_MAX
        }))
    }

    /// The permissions, by principal and prefix.
    #[must_use]
    pub fn permissions(
        &self,
        last: Option<(&Principal, &Prefix)>,
        limit: usize,
    ) -> Page<Permission, (Principal, Prefix)> {
        let rows = &self.rows.permissions;
        let rows = rows.iter_from(|(principal, prefix)| Some((principal, prefix)) > last);
        Page::of(
            rows.map(|(key, row)| (key.clone(), Some(row.clone()))),
            limit,
        )
    }

    /// Returns up to `limit` principals that have permissions, tokens or limits, in byte order.
    #[must_use]
    pub fn principals(&self, last: Option<&Principal>, limit: usize) -> Vec<Principal> {
        let permitted = self.rows.permissions.values().map(|row| &row.principal);
        let owners = self.rows.tokens.values().map(|row| &row.principal);
        let all: BTreeSet<_> = permitted
            .chain(owners)
            .chain(self.rows.limits.keys())
            .collect();
        let later = all.into_iter().filter(|principal| Some(*principal) > last);
        later.take(limit).cloned().collect()
    }

    /// Returns the audit records with a number below `before`, newest first.
    #[must_use]
    pub fn audit(&self, before: Option<u64>, limit: usize) -> Page<AuditRecord, u64> {
        let rows = self.rows.audit.iter_below(before.unwrap_or(u64::MAX));
        Page::of(
            rows.map(|(number, row)| (*number, Some(row.clone()))),
            limit,
        )
    }
}
