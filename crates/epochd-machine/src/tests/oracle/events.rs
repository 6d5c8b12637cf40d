//! This model rebuilds sessions, grants, queues and lock delays from events alone.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::{Cursor, Epoch, RequestId, Scope};

use super::{CheckResult, Transition, named};
use crate::{
    GrantEvent, GrantEventKind, LockDelay, SessionKey, State, StateEvent, WaitEnd, Wanted,
};

/// The state as rebuilt from events. If it differs from the real state, an event was missing, wrong
/// or repeated.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct EventModel {
    sessions: BTreeSet<SessionKey>,
    grants: BTreeMap<Scope, (Epoch, SessionKey, Option<RequestId>)>,
    /// All waits, in order of arrival.
    waits: Vec<(SessionKey, RequestId, Wanted)>,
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
        let mut waits: Vec<_> = state.rows.waits.iter().collect();
        waits.sort_by_key(|(key, _)| (key.index, key.offset));
        for (key, wait) in waits {
            let wanted = state.wanted_by(&key.queue).unwrap();
            model.waits.push((wait.session, wait.request_id, wanted));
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
        let is_idle = |scope: &Scope| {
            let last = step.after.last_epoch(scope);
            !self.is_taken(scope) && crate::epoch_rule::next(last, step.after.now_ms()).is_some()
        };
        let mut wanted = self.waits.iter().flat_map(|wait| wait.2.scopes());
        ensure!(!wanted.any(is_idle), "a wanted scope is idle");
        let holders = self.grants.values().map(|grant| grant.1);
        let mut owners = holders.chain(self.waits.iter().map(|wait| wait.0));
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
                wanted,
                session,
                request_id,
                ..
            } => {
                let taken = wanted.scopes().iter().all(|scope| self.is_taken(scope));
                let mut same = self.waits.iter().filter(|wait| wait.2 == *wanted);
                let is_set = matches!(wanted, Wanted::Any(_));
                // A set with waits can have a free scope once the epochs are exhausted.
                let joins_others = is_set && same.clone().next().is_some();
                ensure!(taken || joins_others, "the scope is free");
                ensure!(
                    is_set || same.all(|wait| wait.0 != *session),
                    "it waits twice"
                );
                self.waits.push((*session, *request_id, wanted.clone()));
            }
            StateEvent::WaitEnded {
                wanted,
                session,
                request_id,
                end,
                ..
            } => {
                let ended = (*session, *request_id, wanted.clone());
                let place = self.waits.iter().position(|wait| *wait == ended);
                let place = place.ok_or("no such wait")?;
                self.waits.remove(place);
                let mut grants = wanted
                    .scopes()
                    .iter()
                    .filter_map(|scope| grant_event(next, scope));
                let grant = grants.find(|grant| {
                    let id = (holder(grant), grant.request_id);
                    is_new_grant(grant) && id == (Some(*session), Some(*request_id))
                });
                let granted = *end == WaitEnd::Granted;
                ensure!(grant.is_some() == granted, "the next event disagrees");
                // First come, first served. Only a transfer bypasses the queue.
                let overtakes = |grant: &GrantEvent| {
                    let mut ahead = self.waits[..place].iter();
                    grant.kind == GrantEventKind::Granted
                        && ahead.any(|wait| wait.2.contains(&grant.scope))
                };
                ensure!(!grant.is_some_and(overtakes), "granted out of turn");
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
                let has_queue = self.waits.iter().any(|wait| wait.2.contains(scope));
                let reserved = *delay == LockDelay::FOR_WAITERS && has_queue;
                ensure!((expired && is_first) || reserved, "nothing expired");
            }
            StateEvent::DelayEnded { scope } => {
                ensure!(self.delays.remove(scope).is_some(), "no such delay");
            }
        }
        Ok(())
    }

    fn is_taken(&self, scope: &Scope) -> bool {
        self.grants.contains_key(scope) || self.delays.contains_key(scope)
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
