//! A small model of the API, written from the manual. It shares no code with the state machine.
//!
//! The model covers the tenants' sessions and scopes. It enforces no limits, and forgets nothing.

mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use epoch_core::{Reason, Scope, SessionHash, SessionId};

pub(crate) use self::queue::Choice;
use self::queue::Wait;
use crate::Millis;
use crate::operations::{Answer, Event, Operation, Read, Value, Write};

type Outcome = Result<Answer, Reason>;

/// Where and when a write takes effect.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommitPoint {
    pub(crate) index: u64,
    pub(crate) offset: u32,
    /// The wall time in the write's batch.
    pub(crate) wall_ms: Option<u64>,
    pub(crate) at: Millis,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Model {
    now_ms: u64,
    sessions: Vec<Session>,
    scopes: BTreeMap<Scope, ScopeState>,
    /// All waits, the earliest first.
    waits: Vec<Wait>,
    records: BTreeMap<Scope, Record>,
    /// The valid tokens, by label.
    tokens: BTreeSet<String>,
    permitted: BTreeSet<String>,
    /// The events since the caller last took them.
    pub(crate) events: Vec<Event>,
    pub(crate) choices: Vec<Choice>,
}

#[derive(Debug, Clone)]
struct Session {
    id: SessionId,
    tenant: String,
    has_key: bool,
    /// Maps each request id whose grant or wait has ended to the reason why the id can no longer
    /// yield a grant.
    spent: BTreeMap<u64, Reason>,
}

#[derive(Debug, Clone, Default)]
struct ScopeState {
    epoch: u64,
    grant: Option<Claim>,
    /// The session and epoch of the earlier grant, if the current grant came from a transfer.
    from: Option<(SessionId, u64)>,
    delayed_until: Option<Millis>,
}

/// A grant or a wait.
#[derive(Debug, Clone, Copy)]
struct Claim {
    session: SessionId,
    /// The request id, or 0 for a transferred grant.
    request: u64,
    lock_delay: Millis,
}

#[derive(Debug, Clone, Default)]
struct Record {
    value: Option<Value>,
    revision: u64,
    /// The revision of each write, by its grant's epoch and its request id.
    done: Arc<BTreeMap<(u64, u64), u64>>,
}

impl Model {
    pub(crate) fn advance(&mut self, wall_ms: Option<u64>) {
        self.now_ms = self.now_ms.max(wall_ms.unwrap_or(0));
    }

    pub(crate) fn has_token(&self, label: &str) -> bool {
        self.tokens.contains(label)
    }

    pub(crate) fn permits(&self, tenant: &str) -> bool {
        self.permitted.contains(tenant)
    }

    /// The owner of a live session.
    pub(crate) fn tenant_of(&self, id: SessionId) -> Option<&str> {
        self.session(id).ok().map(|session| session.tenant.as_str())
    }

    /// Returns the live session that was opened at this log position.
    pub(crate) fn session_at(&self, index: u64, offset: u32) -> Option<SessionId> {
        let mut ids = self.sessions.iter().map(|session| session.id);
        ids.find(|id| (id.index, id.offset) == (index, offset))
    }

    pub(crate) fn last_epoch(&self, scope: &Scope) -> u64 {
        self.scopes.get(scope).map_or(0, |scope| scope.epoch)
    }

    /// Whether it is too early to end this lock delay.
    pub(crate) fn is_delayed_at(&self, scope: &Scope, epoch: u64, at: Millis) -> bool {
        let scope = self.scopes.get(scope).filter(|scope| scope.epoch == epoch);
        scope.is_some_and(|scope| scope.delayed_until > Some(at))
    }

    /// Ends all sessions, as a restore does. The lock delays of their grants apply.
    pub(crate) fn restore(&mut self) {
        self.sessions.clear();
        self.waits.clear();
        for scope in self.scopes.values_mut() {
            let delayed = scope.grant.take().filter(|grant| grant.lock_delay > 0);
            scope.delayed_until = scope.delayed_until.or(delayed.map(|_| 0));
        }
    }

    /// Returns the answer that a call gets if it changes nothing. `None` if the call must change
    /// something.
    pub(crate) fn read(&self, operation: &Operation) -> Option<Outcome> {
        match operation {
            Operation::Read(read) => Some(self.answer(read)),
            // An acquire that had to wait is answered later. It then gets the answer that a repeat
            // of its request would get.
            Operation::Write(Write::Acquire {
                session,
                request,
                waits: true,
                ..
            }) => self.repeat(*session, *request).transpose(),
            Operation::Write(_) => None,
        }
    }

    fn answer(&self, read: &Read) -> Outcome {
        let unused = ScopeState::default();
        Ok(match read {
            Read::Scope(name) => {
                let scope = self.scopes.get(name).unwrap_or(&unused);
                Answer::Scope {
                    held: scope.grant.map(|grant| (scope.epoch, grant.session.hash())),
                    is_delayed: scope.delayed_until.is_some(),
                    queue: self
                        .queue(name)
                        .map(|wait| wait.claim.session.hash())
                        .collect(),
                }
            }
            Read::Held => Answer::Grants(self.grants(|_| true), Vec::new()),
            Read::Session(id) => {
                self.session(*id)?;
                let waits = self.waits.iter().filter(|wait| wait.claim.session == *id);
                let mut waited: Vec<_> =
                    waits.map(|wait| wait.wanted.scopes()[0].clone()).collect();
                waited.sort();
                Answer::Grants(self.grants(|session| session == *id), waited)
            }
            Read::KeepAlive(id) => self.session(*id).map(|_| Answer::Done(true))?,
            Read::Certify(id, scope, epoch) => {
                self.grant(*id, scope, *epoch)?;
                self.granted(*id, vec![(scope.clone(), *epoch)])?
            }
            Read::Record(scope) => {
                let record = self.records.get(scope);
                Answer::Record(record.and_then(|record| Some((record.value?, record.revision))))
            }
            Read::Backup => {
                let records = self.records.iter();
                let records =
                    records.filter_map(|(scope, record)| Some((scope.clone(), record.value?)));
                Answer::Backup(self.grants(|_| true), records.collect())
            }
        })
    }

    fn grants(&self, is_wanted: impl Fn(SessionId) -> bool) -> Vec<(Scope, u64)> {
        let is_held =
            |scope: &ScopeState| scope.grant.is_some_and(|grant| is_wanted(grant.session));
        let held = self.scopes.iter().filter(|(_, scope)| is_held(scope));
        held.map(|(name, scope)| (name.clone(), scope.epoch))
            .collect()
    }

    pub(crate) fn write(&mut self, write: &Write, place: CommitPoint) -> Outcome {
        match write.clone() {
            Write::Open {
                open_id,
                tenant,
                has_key,
            } => {
                self.check_permits(&tenant)?;
                if let Some(live) = self
                    .sessions
                    .iter()
                    .find(|session| session.id.open_id == open_id)
                {
                    return Ok(Answer::Opened(live.id));
                }
                let index = place.index;
                let offset = place.offset;
                let spent = BTreeMap::new();
                let id = SessionId {
                    open_id,
                    index,
                    offset,
                };
                self.sessions.push(Session {
                    id,
                    tenant,
                    has_key,
                    spent,
                });
                Ok(Answer::Opened(id))
            }
            Write::Close(id) => Ok(Answer::Done(self.end_session(id, "released", place))),
            Write::Expire(id) => Ok(Answer::Done(self.end_session(id, "expired", place))),
            Write::Acquire {
                session,
                request,
                wanted,
                lock_delay,
                waits,
                reissues,
            } => {
                let claim = Claim {
                    session,
                    request,
                    lock_delay,
                };
                self.acquire(wanted, claim, (waits, reissues), place)
            }
            Write::AcquireMany {
                session,
                request,
                scopes,
            } => self.acquire_many(session, request, &scopes, place),
            Write::CancelWait(id, request, scope) => self.cancel_wait(id, request, scope.is_some()),
            Write::EndWait(id, request) => {
                let ended = self.end_waits(|wait| wait.is(id, request), Reason::WaitExpired);
                Ok(Answer::Done(ended))
            }
            Write::EndDelay(scope, epoch) => {
                let state = self.scope(&scope);
                let ends = state.epoch == epoch && state.delayed_until.is_some();
                ends.then(|| self.hand_over(&scope, place));
                Ok(Answer::Done(ends))
            }
            Write::Release(id, scope, epoch) => {
                self.grant(id, &scope, epoch)?;
                self.end_grant(&scope, "released");
                self.hand_over(&scope, place);
                Ok(Answer::Done(true))
            }
            Write::Transfer(id, scope, epoch, to) => self.transfer(id, &scope, epoch, to, place),
            Write::Revoke(tenant, scope, expected) => self.revoke(&tenant, &scope, expected, place),
            Write::Record {
                session,
                scope,
                epoch,
                value,
                expected,
                request,
                ..
            } => {
                self.check_session_permitted(session)?;
                self.grant(session, &scope, epoch)?;
                self.write_record(scope, value, expected, request.map(|id| (epoch, id)))
            }
            access => Ok(Answer::Done(self.change_access(access))),
        }
    }

    fn change_access(&mut self, write: Write) -> bool {
        match write {
            Write::AddToken(label) => {
                self.tokens.insert(label);
                true
            }
            Write::RemoveToken(label) => self.tokens.remove(&label),
            Write::Permit(tenant) => {
                self.permitted.insert(tenant);
                true
            }
            Write::Forbid(tenant) => {
                let theirs = self
                    .sessions
                    .iter()
                    .filter(|session| session.tenant == tenant);
                let theirs: Vec<_> = theirs.map(|session| session.id).collect();
                self.end_waits(|wait| theirs.contains(&wait.session), Reason::WaitCancelled);
                self.permitted.remove(&tenant)
            }
            _ => unreachable!(),
        }
    }

    fn session(&self, id: SessionId) -> Result<&Session, Reason> {
        let found = self.sessions.iter().find(|session| session.id == id);
        found.ok_or(Reason::SessionExpired)
    }

    fn scope(&mut self, scope: &Scope) -> &mut ScopeState {
        self.scopes.entry(scope.clone()).or_default()
    }

    fn check_permits(&self, tenant: &str) -> Result<(), Reason> {
        let permits = self.permits(tenant);
        permits.ok_or(Reason::PermissionDenied)
    }

    fn check_session_permitted(&self, id: SessionId) -> Result<(), Reason> {
        self.check_permits(&self.session(id)?.tenant)
    }

    fn grant(&self, id: SessionId, scope: &Scope, epoch: u64) -> Result<Claim, Reason> {
        self.session(id)?;
        let scope = self.scopes.get(scope).filter(|scope| scope.epoch == epoch);
        let grant = scope.and_then(|scope| scope.grant);
        grant.ok_or(Reason::EpochSuperseded)
    }

    fn granted(&self, id: SessionId, grants: Vec<(Scope, u64)>) -> Outcome {
        let has_key = self.session(id)?.has_key;
        Ok(Answer::Granted { grants, has_key })
    }

    fn next_epoch(&mut self, scope: &Scope, place: CommitPoint) -> Result<u64, Reason> {
        place.wall_ms.ok_or(Reason::ClockUntrusted)?;
        Ok(self.scope(scope).epoch.max(self.now_ms * 1_024) + 1)
    }

    fn transfer(
        &mut self,
        id: SessionId,
        scope: &Scope,
        epoch: u64,
        to: SessionHash,
        place: CommitPoint,
    ) -> Outcome {
        self.session(id)?;
        let state = self.scope(scope);
        if state.from == Some((id, epoch))
            && state.grant.is_some_and(|grant| grant.session.hash() == to)
        {
            return Ok(Answer::Epoch(state.epoch));
        }
        let grant = self.grant(id, scope, epoch)?;
        let mut targets = self
            .sessions
            .iter()
            .filter(|session| self.permits(&session.tenant));
        let target = targets.find(|session| session.id.hash() == to);
        let session = target.ok_or(Reason::TargetExpired)?.id;
        let next = self.next_epoch(scope, place)?;
        let claim = self.answer_by_transfer(scope, session).unwrap_or(Claim {
            session,
            request: 0,
            ..grant
        });
        self.begin_grant(scope, next, claim, "transferred");
        self.scope(scope).from = Some((id, epoch));
        Ok(Answer::Epoch(next))
    }

    fn revoke(
        &mut self,
        tenant: &str,
        scope: &Scope,
        expected: Option<u64>,
        place: CommitPoint,
    ) -> Outcome {
        self.check_permits(tenant)?;
        let state = self.scope(scope);
        if expected.is_some() && expected != state.grant.map(|_| state.epoch) {
            return Err(Reason::EpochSuperseded);
        }
        let epoch = self.next_epoch(scope, place)?;
        self.scope(scope).epoch = epoch;
        self.end_grant(scope, "revoked");
        self.hand_over(scope, place);
        Ok(Answer::Epoch(epoch))
    }

    /// Puts or deletes a record. `id` is the grant's epoch and the request id.
    fn write_record(
        &mut self,
        scope: Scope,
        value: Option<Value>,
        expected: Option<u64>,
        id: Option<(u64, u64)>,
    ) -> Outcome {
        let record = self.records.entry(scope).or_default();
        if let Some(id) = id {
            if let Some(revision) = record.done.get(&id) {
                return Ok(Answer::Replayed(*revision));
            }
            if record.done.range(id..=(id.0, u64::MAX)).next().is_some() {
                return Err(Reason::RequestIdTooOld);
            }
        }
        let current = record.value.map_or(0, |_| record.revision);
        if expected.is_some_and(|expected| expected != current) {
            return Err(Reason::RevisionMismatch);
        }
        if value.is_none() && current == 0 && id.is_none() {
            return Ok(Answer::Written(0));
        }
        record.value = value;
        record.revision = record.revision.max(self.now_ms * 1_024) + 1;
        if let Some(id) = id {
            Arc::make_mut(&mut record.done).insert(id, record.revision);
        }
        Ok(Answer::Written(record.revision))
    }

    /// Whether the record has changed since this revision.
    pub(crate) fn is_replaced(&self, scope: &Scope, revision: u64) -> bool {
        self.records[scope].revision > revision
    }

    fn spend(&mut self, id: SessionId, request: u64, why: Reason) {
        let session = self.sessions.iter_mut().find(|session| session.id == id);
        session.map(|session| session.spent.insert(request, why));
    }

    fn take_grant(&mut self, scope: &Scope) -> Option<Claim> {
        let state = self.scope(scope);
        state.from = None;
        state.delayed_until = None;
        let grant = state.grant.take()?;
        self.spend(grant.session, grant.request, Reason::EpochSuperseded);
        Some(grant)
    }

    fn begin_grant(&mut self, scope: &Scope, epoch: u64, claim: Claim, kind: &str) {
        self.take_grant(scope);
        let state = self.scope(scope);
        state.epoch = epoch;
        state.grant = Some(claim);
        self.report(kind, scope, Some(claim));
    }

    fn end_grant(&mut self, scope: &Scope, kind: &str) {
        let grant = self.take_grant(scope);
        self.report(kind, scope, grant);
    }

    fn report(&mut self, kind: &str, scope: &Scope, grant: Option<Claim>) {
        let event = Event {
            kind: kind.to_owned(),
            scope: scope.clone(),
            epoch: self.scope(scope).epoch,
            session: grant.map(|grant| grant.session.hash()),
        };
        self.events.push(event);
    }

    fn end_session(&mut self, id: SessionId, kind: &str, place: CommitPoint) -> bool {
        let was_live = self.session(id).is_ok();
        self.sessions.retain(|session| session.id != id);
        self.end_waits(|wait| wait.session == id, Reason::SessionExpired);
        let held = self.scopes.iter().filter_map(|(name, scope)| {
            let grant = scope.grant.filter(|grant| grant.session == id)?;
            Some((grant.request, name.clone(), grant.lock_delay))
        });
        for (_, scope, lock_delay) in held.into_iter().collect::<BTreeSet<_>>() {
            self.end_grant(&scope, kind);
            match kind == "expired" && lock_delay > 0 {
                true => self.scope(&scope).delayed_until = Some(place.at + lock_delay),
                false => self.hand_over(&scope, place),
            }
        }
        was_live
    }
}
