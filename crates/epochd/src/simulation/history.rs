//! What the nodes applied and what the clients saw, and the checks of the promises.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use epoch_client::Session;
use epoch_core::{Scope, SessionHash};
use epoch_lab::{
    AnsweredGrant, KeepaliveAck, LoggedGrant, ObservedExpiry, committed_before_seen, no_early_loss,
    unique_and_rising,
};
use epoch_machine::{GrantEventKind, Leadership, SessionKey, StateEvent};

use super::Millis;
use super::cluster::INCARNATION;
use crate::clock;

thread_local! {
    static HISTORY: RefCell<Option<History>> = const { RefCell::new(None) };
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// Acquires that returned a grant. Workers do not know their request ids.
    pub(super) answered: Vec<AnsweredGrant>,
    /// How often each session has called acquire for a scope.
    pub(super) acquires: BTreeMap<(SessionHash, Scope), usize>,
    /// Calls that gave up.
    pub(super) failed_calls: usize,
    /// Sessions that their workers lost.
    pub(super) lost_sessions: usize,
    pub(super) sessions: BTreeMap<SessionKey, Session>,
    /// When each leadership was first seen.
    pub(super) leaderships: BTreeMap<Leadership, Millis>,
    /// The grants that any node has applied.
    logged: BTreeSet<LoggedGrant>,
    /// Expiries that a node has applied in this step.
    expired: Vec<SessionKey>,
}

/// Records what a node applies, if this thread runs a simulation.
pub(crate) fn observe(events: &[StateEvent]) {
    HISTORY.with_borrow_mut(|history| {
        if let Some(history) = history {
            events.iter().for_each(|event| history.applied(event));
        }
    });
}

/// The history of this thread's run.
pub(super) fn with<T>(visit: impl FnOnce(&mut History) -> T) -> T {
    HISTORY.with_borrow_mut(|history| visit(history.get_or_insert_default()))
}

impl History {
    fn applied(&mut self, event: &StateEvent) {
        match event {
            StateEvent::SessionEnded {
                session,
                expired: true,
            } => self.expired.push(*session),
            StateEvent::Grant(event) if event.kind == GrantEventKind::Granted => {
                self.logged.insert(LoggedGrant {
                    scope: event.scope.clone(),
                    incarnation: INCARNATION,
                    epoch: event.epoch,
                    session: event.who.as_ref().unwrap().1.hash(),
                    request_id: None,
                });
            }
            _ => {}
        }
    }

    /// P6: a session that has just expired has no time left by its worker's count.
    pub(super) fn check_expiries(&mut self, now: Millis) -> Result<(), String> {
        for key in self.expired.drain(..) {
            if let Some(held) = self.sessions.remove(&key) {
                let (session, ttl_ms) = (held.hash(), clock::ms(held.left()));
                let (sent_ms, seen_ms) = (now, now);
                let lease = KeepaliveAck {
                    session,
                    sent_ms,
                    ttl_ms,
                };
                let expiry = ObservedExpiry { session, seen_ms };
                no_early_loss(&[lease], &[expiry]).map_err(|broken| broken.to_string())?;
            }
        }
        Ok(())
    }

    /// P1 and P2, which also hold across rolled-back disks.
    pub(super) fn check_grants(&self) -> Result<(), String> {
        let logged: Vec<_> = self.logged.iter().cloned().collect();
        committed_before_seen(&self.answered, &logged)
            .and_then(|()| unique_and_rising(&self.answered))
            .map_err(|broken| broken.to_string())
    }

    /// P3: however often an acquire is retried, it yields one grant at most.
    pub(super) fn check_retries(&self) -> Result<(), String> {
        let mut left = self.acquires.clone();
        for grant in &self.logged {
            let calls = left
                .entry((grant.session, grant.scope.clone()))
                .or_default();
            let broken = || format!("P3 exactly one is broken: a retry yielded {grant}");
            *calls = calls.checked_sub(1).ok_or_else(broken)?;
        }
        Ok(())
    }

    /// The grants that were asked for at `since` or later.
    pub(super) fn grants_since(&self, since: Millis) -> impl Iterator<Item = &AnsweredGrant> {
        self.answered.iter().filter(move |it| it.sent >= since)
    }
}
