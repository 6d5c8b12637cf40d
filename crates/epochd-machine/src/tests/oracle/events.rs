//! This model rebuilds sessions, grants, queues and lock delays from events alone.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::{Cursor, Epoch, RequestId, Scope};

use super::{CheckResult, Transition, named};
use crate::{GrantEvent, GrantEventKind, LockDelay, SessionKey, State, StateEvent, WaitEnd};

/// The state as rebuilt from events. If it differs from the real state, an event was missing, wrong
/// or repeated.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct EventModel {
    sessions: BTreeSet<SessionKey>,
    grants: BTreeMap<Scope, (Epoch, SessionKey, Option<RequestId>)>,
    queues: BTreeMap<Scope, Vec<(SessionKey, RequestId)>>,
    delays: BTreeMap<Scope, Epoch>,
}

impl EventModel {
    pub(super) fn of(state: &State) -> Self {
        let mut model = Self {
            sessions: state.sessions().map(|(key, _)| key).collect(),
            ..Self::default()
        };
        for (scope, row) in state.rows.scopes.iter() {
            if let Some(held) = row.held() {
                model
                    .grants
                    .insert(scope.clone(), (row.epoch, held.session(), held.request_id));
            } else if row.delay().is_some() {
                model.delays.insert(scope.clone(), row.epoch);
            }
        }
        for (key, wait) in state.rows.waits.iter() {
            let queue = model.queues.entry(key.scope.clone()).or_default();
            queue.push((wait.session, wait.request_id));
        }
        model
    }

    pub(super) fn follow(&mut self, step: &Transition<'_>) -> CheckResult {
        let index = step.entry.index;
        let mut offset = 0;
        for (at, event) in step.events.iter().enumerate() {
            let previous = step.events[..at].last();
            let next = step.events.get(at + 1);
            if let StateEvent::Grant(grant) = event {
                offset += 1;
                let expected = (Cursor { index, offset }, step.after.now_ms());
                let stamp = (grant.cursor, grant.time_ms);
                ensure!(stamp == expected, "{grant:?} is not at {expected:?}");
                let delayed = matches!(next, Some(StateEvent::DelayBegun { .. }));
                let needed = needs_delay(step.before, grant);
                ensure!(delayed || !needed, "no lock delay after {grant:?}");
            }
            let checked = self.event(previous, event, next);
            checked.map_err(|why| format!("{why}: {event:?}"))?;
        }
        self.queues.retain(|_, queue| !queue.is_empty());
        let holders = self.grants.values().map(|grant| grant.1);
        let mut owners = holders.chain(self.queues.values().flatten().map(|id| id.0));
        let is_left = owners.any(|owner| !self.sessions.contains(&owner));
        ensure!(
            !is_left || step.after.needs_sweep(),
            "an ended session still holds or waits"
        );
        ensure!(*self == Self::of(step.after), "they add up to {self:?}");
        Ok(())
    }

    fn event(
        &mut self,
        previous: Option<&StateEvent>,
        event: &StateEvent,
        next: Option<&StateEvent>,
    ) -> CheckResult {
        match event {
            StateEvent::SessionOpened { session, new, .. } => {
                ensure!(self.sessions.insert(*session) == *new, "wrong `new`");
            }
            StateEvent::SessionEnded { session, .. } => {
                ensure!(self.sessions.remove(session), "no such session");
            }
            StateEvent::AttemptReplaced | StateEvent::TaskEvicted => {}
            StateEvent::Logged(_) => {
                ensure!(next.is_none(), "it is not the last event");
            }
            StateEvent::Grant(grant) => named("grant", self.grant(grant))?,
            StateEvent::WaitBegun {
                scope,
                session,
                request_id,
                ..
            } => {
                let taken = self.grants.contains_key(scope) || self.delays.contains_key(scope);
                ensure!(taken, "the scope is free");
                let queue = self.queues.entry(scope.clone()).or_default();
                ensure!(queue.iter().all(|id| id.0 != *session), "it waits twice");
                queue.push((*session, *request_id));
            }
            StateEvent::WaitEnded {
                scope,
                session,
                request_id,
                end,
            } => {
                let queue = self.queues.entry(scope.clone()).or_default();
                let ahead = queue.iter().position(|id| *id == (*session, *request_id));
                let ahead = ahead.ok_or("no such wait")?;
                queue.remove(ahead);
                let grant = grant_event(next, scope).filter(|grant| {
                    let id = (holder(grant), grant.request_id);
                    is_new_grant(grant) && id == (Some(*session), Some(*request_id))
                });
                let granted = *end == WaitEnd::Granted;
                ensure!(grant.is_some() == granted, "the next event disagrees");
                // First come, first served. Only a transfer bypasses the queue.
                let from_queue = grant.is_some_and(|grant| grant.kind == GrantEventKind::Granted);
                ensure!(!from_queue || ahead == 0, "granted out of turn");
            }
            StateEvent::DelayBegun {
                scope,
                epoch,
                delay,
            } => {
                let expired = grant_event(previous, scope).is_some_and(|event| {
                    (event.kind, event.epoch) == (GrantEventKind::Expired, *epoch)
                });
                let is_first = self.delays.insert(scope.clone(), *epoch).is_none();
                // While the leader cannot grant, short delays reserve the scope for its queue.
                let has_queue = self.queues.get(scope).is_some_and(|all| !all.is_empty());
                let reserved = *delay == LockDelay::FOR_WAITERS && has_queue;
                ensure!((expired && is_first) || reserved, "nothing expired");
            }
            StateEvent::DelayEnded { scope } => {
                ensure!(self.delays.remove(scope).is_some(), "no such delay");
            }
        }
        Ok(())
    }

    fn grant(&mut self, grant: &GrantEvent) -> CheckResult {
        let old = self.grants.remove(&grant.scope);
        let (old_epoch, old_holder) = old.map(|(epoch, session, _)| (epoch, session)).unzip();
        ensure!(grant.ended == old_epoch, "another grant ended");
        let epoch_fits = match grant.kind {
            GrantEventKind::Released | GrantEventKind::Expired => old_epoch == Some(grant.epoch),
            _ => old_epoch < Some(grant.epoch),
        };
        ensure!(epoch_fits, "wrong epoch");
        let holder_fits = match grant.kind {
            // The scope was free, or this is a reissue.
            GrantEventKind::Granted => old_holder.is_none() || old_holder == holder(grant),
            GrantEventKind::Transferred => old_holder.is_some() && old_holder != holder(grant),
            _ => old_holder == holder(grant),
        };
        ensure!(holder_fits, "wrong session");
        if is_new_grant(grant) {
            ensure!(!self.delays.contains_key(&grant.scope), "it is delayed");
            let session = holder(grant).filter(|session| self.sessions.contains(session));
            let new = (grant.epoch, session.ok_or("no session")?, grant.request_id);
            self.grants.insert(grant.scope.clone(), new);
        }
        Ok(())
    }
}

fn grant_event<'a>(event: Option<&'a StateEvent>, scope: &Scope) -> Option<&'a GrantEvent> {
    match event {
        Some(StateEvent::Grant(grant)) if grant.scope == *scope => Some(grant),
        _ => None,
    }
}

fn holder(grant: &GrantEvent) -> Option<SessionKey> {
    grant.who.as_ref().map(|(_, session)| session.into())
}

fn is_new_grant(grant: &GrantEvent) -> bool {
    [GrantEventKind::Granted, GrantEventKind::Transferred].contains(&grant.kind)
}

/// Whether the event is the expiry of a grant that asked for a lock delay.
fn needs_delay(before: &State, event: &GrantEvent) -> bool {
    event.kind == GrantEventKind::Expired
        && before
            .held(&event.scope)
            .is_some_and(|grant| grant.epoch == event.epoch && !grant.terms.lock_delay.is_zero())
}
