//! The model's acquires, and its queue: one list of all waits, in log order.

use epoch_core::{Reason, Scope, ScopeSet, SessionId};

use super::{Claim, CommitPoint, Model, Outcome};
use crate::operations::{Answer, Wanted};

#[derive(Debug, Clone)]
pub(super) struct Wait {
    pub(super) claim: Claim,
    pub(super) wanted: Wanted,
}

/// A grant that the nodes have made in the current batch. Where the manual allows several
/// outcomes, the model follows the nodes if theirs is one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) session: SessionId,
    pub(crate) request: u64,
    pub(crate) scope: Scope,
}

impl Claim {
    pub(super) fn is(&self, session: SessionId, request: u64) -> bool {
        (self.session, self.request) == (session, request)
    }
}

impl Model {
    /// The waits that want a scope, the earliest first.
    pub(super) fn queue(&self, scope: &Scope) -> impl Iterator<Item = &Wait> {
        let waits = self.waits.iter();
        waits.filter(move |wait| wait.wanted.scopes().contains(scope))
    }

    /// Whether a live session has not used this request id.
    pub(crate) fn is_unused(&self, id: SessionId, request: u64) -> bool {
        self.repeat(id, request) == Ok(None)
    }

    /// Returns the answer to a call that repeats a known request id.
    pub(super) fn repeat(&self, id: SessionId, request: u64) -> Result<Option<Answer>, Reason> {
        if let Some(why) = self.session(id)?.spent.get(&request) {
            return Err(*why);
        }
        let mut scopes = self.scopes.iter();
        match scopes.find(|(_, state)| state.grant.is_some_and(|grant| grant.is(id, request))) {
            Some((scope, state)) => self
                .granted(id, vec![(scope.clone(), state.epoch)])
                .map(Some),
            None => {
                let waits = self.waits.iter().any(|wait| wait.claim.is(id, request));
                Ok(waits.then_some(Answer::Waiting))
            }
        }
    }

    /// The wait of a session for this scope alone. It has at most one.
    fn single_wait(&self, scope: &Scope, id: SessionId) -> Option<&Wait> {
        self.queue(scope)
            .find(|wait| wait.claim.session == id && matches!(wait.wanted, Wanted::One(_)))
    }

    fn check_free(&mut self, scope: &Scope, id: SessionId) -> Result<(), Reason> {
        let is_waiting = self.single_wait(scope, id).is_some();
        let scope = self.scope(scope);
        match scope.grant {
            Some(grant) if grant.session == id => Err(Reason::AlreadyHeld),
            _ if is_waiting => Err(Reason::AlreadyWaiting),
            Some(_) => Err(Reason::ScopeHeld),
            None if scope.delayed_until.is_some() => Err(Reason::LockDelayed),
            None => Ok(()),
        }
    }

    /// Returns a free scope of the set. Any of them is correct.
    fn choose(&mut self, set: &ScopeSet, claim: Claim) -> Result<Scope, Reason> {
        let mut free = set.scopes().to_vec();
        free.retain(|scope| self.check_free(scope, claim.session).is_ok());
        let chosen = free.iter().find(|scope| self.is_chosen(claim, scope));
        chosen.or(free.first()).cloned().ok_or(Reason::ScopeHeld)
    }

    fn is_chosen(&self, claim: Claim, scope: &Scope) -> bool {
        let mut choices = self.choices.iter();
        choices.any(|choice| claim.is(choice.session, choice.request) && choice.scope == *scope)
    }

    pub(super) fn acquire(
        &mut self,
        wanted: Wanted,
        claim: Claim,
        (waits, reissues): (bool, bool),
        place: CommitPoint,
    ) -> Outcome {
        self.check_session_permitted(claim.session)?;
        if let Some(answer) = self.repeat(claim.session, claim.request)? {
            return Ok(answer);
        }
        let free = match &wanted {
            Wanted::One(scope) => match self.check_free(scope, claim.session) {
                Err(Reason::AlreadyHeld) if reissues => Ok(scope.clone()),
                free => free.map(|()| scope.clone()),
            },
            Wanted::Any(set) => self.choose(set, claim),
        };
        let scope = match free {
            Err(Reason::ScopeHeld | Reason::LockDelayed) if waits => {
                self.waits.push(Wait { claim, wanted });
                return Ok(Answer::Waiting);
            }
            free => free?,
        };
        let epoch = self.next_epoch(&scope, place)?;
        self.begin_grant(&scope, epoch, claim, "granted");
        self.granted(claim.session, vec![(scope, epoch)])
    }

    pub(super) fn acquire_many(
        &mut self,
        id: SessionId,
        first: u64,
        scopes: &[Scope],
        place: CommitPoint,
    ) -> Outcome {
        self.check_session_permitted(id)?;
        let mut grants = Vec::new();
        for (scope, request) in scopes.iter().zip(first..) {
            if self.repeat(id, request)?.is_some() {
                grants.push((scope.clone(), self.scope(scope).epoch));
            }
        }
        if grants.is_empty() {
            for scope in scopes {
                self.check_free(scope, id)?;
                grants.push((scope.clone(), self.next_epoch(scope, place)?));
            }
            for ((scope, epoch), request) in grants.iter().zip(first..) {
                let claim = Claim {
                    session: id,
                    request,
                    lock_delay: 0,
                };
                self.begin_grant(scope, *epoch, claim, "granted");
            }
        }
        self.granted(id, grants)
    }

    pub(super) fn cancel_wait(&mut self, id: SessionId, request: u64, has_scope: bool) -> Outcome {
        self.session(id)?;
        let known = self.repeat(id, request);
        if known == Ok(None) {
            // The acquire may still be on its way, so use up its request id.
            self.spend(id, request, Reason::WaitCancelled);
        }
        let cancelled = self.end_waits(|wait| wait.is(id, request), Reason::WaitCancelled);
        Ok(match known {
            Ok(Some(Answer::Granted { grants, .. })) => match grants[0].clone() {
                (_, epoch) if has_scope => Answer::Epoch(epoch),
                (scope, epoch) => Answer::ScopeAndEpoch(scope, epoch),
            },
            _ => Answer::Done(cancelled),
        })
    }

    /// Ends the waits that match `ends`. Returns whether there were any.
    pub(super) fn end_waits(&mut self, ends: impl Fn(&Claim) -> bool, why: Reason) -> bool {
        let ended: Vec<_> = self
            .waits
            .extract_if(.., |wait| ends(&wait.claim))
            .collect();
        for Wait { claim, .. } in &ended {
            self.spend(claim.session, claim.request, why);
        }
        !ended.is_empty()
    }

    fn leave_queue(&mut self, claim: Claim) {
        self.waits
            .retain(|wait| !wait.claim.is(claim.session, claim.request));
    }

    /// Takes out the wait that a transfer of `scope` to a session answers, if there is one. That is
    /// the session's wait for this scope alone, or else any of its waits for a set with the scope.
    pub(super) fn answer_by_transfer(&mut self, scope: &Scope, to: SessionId) -> Option<Claim> {
        let theirs = || self.queue(scope).filter(|wait| wait.claim.session == to);
        let chosen = self.choices.iter().find_map(|choice| {
            theirs().find(|wait| {
                choice.scope == *scope && wait.claim.is(choice.session, choice.request)
            })
        });
        let wait = self.single_wait(scope, to).or(chosen).or(theirs().next());
        let claim = wait?.claim;
        self.leave_queue(claim);
        Some(claim)
    }

    /// Gives a free scope to the earliest wait that wants it. If the batch has no wall time, the
    /// scope is only reserved for that wait.
    pub(super) fn hand_over(&mut self, scope: &Scope, place: CommitPoint) {
        self.scope(scope).delayed_until = None;
        let Some(first) = self.queue(scope).next().map(|wait| wait.claim) else {
            return;
        };
        match self.next_epoch(scope, place) {
            Ok(epoch) => {
                self.leave_queue(first);
                self.begin_grant(scope, epoch, first, "granted");
            }
            Err(_) => self.scope(scope).delayed_until = Some(0),
        }
    }
}
