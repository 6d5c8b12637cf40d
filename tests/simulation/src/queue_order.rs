//! A model of the queue of all clients, written from the manual. It follows each log entry and its
//! events, and shares no code with the state machine.
//!
//! The state machine has a queue for each scope and each set. This model has one list of all waits,
//! in log order, and checks that:
//!
//! - a freed scope goes to the earliest wait that wants it;
//! - after each entry, no scope that a wait wants is idle;
//! - a wait leaves the list only with a grant, or for a cause that the log shows;
//! - a scope has one holder, and a request waits at most once and gets at most one grant.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::{RequestId, Scope};
use epochd_machine::{
    Batch, Command, GrantEvent, GrantEventKind, Leadership, SessionKey, StateEvent, WaitEnd,
};

use crate::constants::WORK_PREFIX;
use crate::sets;

type Request = (SessionKey, RequestId);

#[derive(Debug)]
struct Wait {
    request: Request,
    wanted: Vec<Scope>,
    /// The leadership under which the wait began.
    leadership: Leadership,
}

impl Wait {
    fn is_for_set(&self) -> bool {
        self.wanted.len() > 1
    }
}

/// Why a scope cannot be granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Taken {
    Held,
    Delayed,
    /// The backup of a restore may have put the scope in its lock delay.
    MaybeDelayed,
}

#[derive(Debug, Default)]
pub(crate) struct QueueOrder {
    waits: Vec<Wait>,
    /// Each scope that has been granted. The value is `None` while the scope is idle.
    scopes: BTreeMap<Scope, Option<Taken>>,
    queued: BTreeSet<Request>,
    granted: BTreeSet<Request>,
    ended: BTreeSet<SessionKey>,
    /// The scope whose lock delay has ended in this entry.
    undelayed: Option<Scope>,
    /// What has happened to the workers' waits for sets.
    pub(crate) reached: BTreeSet<&'static str>,
}

impl QueueOrder {
    /// Follows a committed batch that is not void, with the events that a node has made of it.
    pub(crate) fn apply(&mut self, batch: &Batch, events: &[StateEvent]) -> Result<(), String> {
        self.undelayed = None;
        // A session's end is reported after the ends of its waits.
        self.ended
            .extend(events.iter().filter_map(|event| match event {
                StateEvent::SessionEnded { session, .. } => Some(*session),
                _ => None,
            }));
        for event in events {
            match event {
                StateEvent::WaitBegun {
                    session,
                    request_id,
                    ..
                } => self.begin_wait((*session, *request_id), batch)?,
                StateEvent::WaitEnded {
                    session,
                    request_id,
                    end,
                    ..
                } => self.end_wait((*session, *request_id), *end, batch)?,
                StateEvent::Grant(event) => match event.kind {
                    GrantEventKind::Granted | GrantEventKind::Transferred => {
                        self.grant(event, batch.leadership)?;
                    }
                    _ if self.taken(&event.scope) == Some(Taken::Held) => {
                        self.scopes.insert(event.scope.clone(), None);
                    }
                    _ => {}
                },
                StateEvent::DelayBegun { scope, .. } => {
                    self.scopes.insert(scope.clone(), Some(Taken::Delayed));
                }
                StateEvent::DelayEnded { scope } => {
                    self.scopes.insert(scope.clone(), None);
                    self.undelayed = Some(scope.clone());
                }
                _ => {}
            }
        }
        self.check_none_idle()
    }

    /// Ends all sessions, as a restore does.
    pub(crate) fn restore(&mut self) {
        let scopes = std::mem::take(&mut self.scopes).into_keys();
        *self = Self {
            scopes: scopes
                .map(|scope| (scope, Some(Taken::MaybeDelayed)))
                .collect(),
            reached: std::mem::take(&mut self.reached),
            ..Self::default()
        };
    }

    fn taken(&self, scope: &Scope) -> Option<Taken> {
        *self.scopes.get(scope)?
    }

    fn begin_wait(&mut self, request: Request, batch: &Batch) -> Result<(), String> {
        let asked = batch.commands.iter().find_map(|command| match command {
            Command::Acquire(acquire) if !acquire.wait.is_zero() => {
                (((&acquire.session).into(), acquire.request_id) == request).then_some(acquire)
            }
            _ => None,
        });
        let asked = asked.ok_or_else(|| format!("{request:?} waits without an acquire"))?;
        if self.granted.contains(&request) || !self.queued.insert(request) {
            return Err(format!("{request:?} joins the queue a second time"));
        }
        let wanted = match sets::of_metadata(asked.terms.metadata.as_str()) {
            Some(set) => set.scopes().to_vec(),
            None => vec![asked.wanted.one().unwrap().clone()],
        };
        self.waits.push(Wait {
            request,
            wanted,
            leadership: batch.leadership,
        });
        Ok(())
    }

    fn end_wait(&mut self, request: Request, end: WaitEnd, batch: &Batch) -> Result<(), String> {
        let mut commands = batch.commands.iter();
        let (has_cause, state) = match end {
            // The wait stays until its grant, which is checked against it.
            WaitEnd::Granted => return Ok(()),
            WaitEnd::SessionEnded => (
                self.ended.contains(&request.0),
                "a set's wait whose session ends",
            ),
            WaitEnd::Expired => (
                commands.any(|command| match command {
                    Command::EndWait(end) => (end.session, end.request_id) == request,
                    _ => false,
                }),
                "a set's wait that times out",
            ),
            WaitEnd::Cancelled => (
                commands.any(|command| match command {
                    Command::CancelWait(cancel) => {
                        ((&cancel.session).into(), cancel.request_id) == request
                    }
                    // `model.rs` checks whose waits this ends.
                    Command::RevokePermission(_) => true,
                    _ => false,
                }),
                "a set's wait that is cancelled",
            ),
        };
        let wait = self.take_wait(request).filter(|_| has_cause);
        let wait = wait.ok_or_else(|| format!("{request:?} loses its place, as {end:?}"))?;
        self.reach(&wait, state);
        Ok(())
    }

    fn take_wait(&mut self, request: Request) -> Option<Wait> {
        let at = self.waits.iter().position(|wait| wait.request == request)?;
        Some(self.waits.remove(at))
    }

    fn grant(&mut self, event: &GrantEvent, leadership: Leadership) -> Result<(), String> {
        let scope = &event.scope;
        let session = SessionKey::from(&event.who.as_ref().unwrap().1);
        let request = event.request_id.map(|id| (session, id));
        if request.is_some_and(|request| !self.granted.insert(request)) {
            return Err(format!(
                "P3 exactly one is broken: {request:?} gets {scope} as its second grant"
            ));
        }
        // A reissue or a transfer replaces a grant, and so goes ahead of the queue.
        if event.ended.is_none() {
            if let Some(taken @ (Taken::Held | Taken::Delayed)) = self.taken(scope) {
                return Err(format!("{scope} is granted although it is {taken:?}"));
            }
            let first = self.waits.iter().find(|wait| wait.wanted.contains(scope));
            if let Some(first) = first.filter(|first| Some(first.request) != request) {
                return Err(format!(
                    "a wait is passed over: {scope} goes to {request:?}, and not to {first:?}"
                ));
            }
        }
        let set = sets::of_metadata(event.metadata.as_str());
        let wait = request.and_then(|request| self.take_wait(request));
        if set.is_some_and(|set| !set.contains(scope))
            || wait.iter().any(|wait| !wait.wanted.contains(scope))
        {
            return Err(format!("{request:?} gets {scope}, which it does not want"));
        }
        if let Some(wait) = wait {
            self.count_handover(scope, &wait, leadership);
        }
        self.scopes.insert(scope.clone(), Some(Taken::Held));
        Ok(())
    }

    fn check_none_idle(&self) -> Result<(), String> {
        for wait in &self.waits {
            if let Some(scope) = wait.wanted.iter().find(|scope| self.taken(scope).is_none()) {
                return Err(format!("a wanted scope is idle: {scope}, beside {wait:?}"));
            }
        }
        Ok(())
    }

    /// Notes which choices the handover of `scope` to `first` has tested.
    fn count_handover(&mut self, scope: &Scope, first: &Wait, leadership: Leadership) {
        let later = self.waits.iter().filter(|wait| wait.wanted.contains(scope));
        let others = later.filter(|wait| wait.wanted != first.wanted);
        let states = others.map(|other| match (first.is_for_set(), other.is_for_set()) {
            (true, true) => "a set's wait ahead of an overlapping set's",
            (true, false) => "a set's wait ahead of a scope's",
            (false, _) => "a scope's wait ahead of a set's",
        });
        if scope.as_str().starts_with(WORK_PREFIX) {
            self.reached.extend(states);
        }
        if first.leadership != leadership {
            self.reach(first, "a set's wait that the next leader grants");
        }
        if self.undelayed.as_ref() == Some(scope) {
            self.reach(first, "a set's wait that is granted after a delay");
        }
    }

    fn reach(&mut self, wait: &Wait, state: &'static str) {
        if wait.is_for_set() && wait.wanted[0].as_str().starts_with(WORK_PREFIX) {
            self.reached.insert(state);
        }
    }
}
