//! Beginning a step under a run's grant.
//!
//! Invariant: the attempts that have the current epoch are exactly those that are not over. So
//! whatever ends an attempt that has begun also takes the next epoch. The attempts beside it learn
//! that epoch from [`State::running_step`], which refuses one that is over.

use std::collections::BTreeSet;

use epoch_core::{AttemptNumber, Epoch, Holder, RequestId, Scope, SessionId, StepNumber};

use crate::{
    Applying, CommandError, CommandKind, CommandResult, Format, IssuedGrant, Metadata, Outcome,
    Rule, Run, STEPS_MAX, ScopeRow, SessionKey, State, StepRow, Stored, stored_struct,
    stored_value,
};

/// The most steps that one resume can give up.
pub const GIVEN_UP_MAX: usize = 1_024;

/// Steps that a run has given up: at most [`GIVEN_UP_MAX`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GivenUp(BTreeSet<StepNumber>);

/// Too many steps are given up at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it names more than {GIVEN_UP_MAX} steps; raise beside_from to end the lower ones")]
pub struct GivenUpError;

impl GivenUp {
    /// Checks the number of steps.
    ///
    /// # Errors
    /// Fails if there are too many.
    pub fn new(steps: Vec<StepNumber>) -> Result<Self, GivenUpError> {
        match steps.len() <= GIVEN_UP_MAX {
            true => Ok(Self(steps.into_iter().collect())),
            false => Err(GivenUpError),
        }
    }
}

stored_value!(
    GivenUp as Vec<u64>,
    |steps| steps.0.iter().map(Stored::store).collect(),
    |steps| Self::new(Stored::parse_stored(steps)?)
);

/// Begins one attempt of a step, if the session still holds the run's grant. It never acquires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resume {
    /// The scope.
    pub scope: Scope,
    /// The run's session.
    pub session: SessionId,
    /// The epoch that the run's acquire returned.
    pub first_epoch: Epoch,
    /// The client's id for this attempt. It is not among the session's ids for acquires.
    pub request_id: RequestId,
    /// The step's position in the run.
    pub step: StepNumber,
    /// The attempt's number, if the engine counts attempts.
    pub attempt: Option<AttemptNumber>,
    /// All steps below this one are over.
    pub beside_from: StepNumber,
    /// Further steps that are over.
    pub given_up: GivenUp,
    /// The session's holder from now on.
    pub holder: Option<Holder>,
    /// The grant's metadata from now on.
    pub metadata: Option<Metadata>,
}

stored_struct!(Resume as Resume { scope, session, first_epoch, request_id, step, attempt, beside_from, given_up, holder, metadata });

impl CommandKind for Resume {
    fn format(&self) -> Format {
        Rule::STEPS.since
    }

    fn scopes(&self) -> &[Scope] {
        std::slice::from_ref(&self.scope)
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let state = &*cx.state;
        let session = SessionKey::from(&self.session);
        let (mut grant, run) = self.grant_of_run(state)?;
        let own = self.own_row(state, run)?;
        if own.is_some_and(|own| own.running == Some(self.request_id)) {
            return Ok(Outcome::Granted { grant, new: false });
        }
        if state.owned_by(session).grants > 1 {
            return Err(CommandError::SessionShared);
        }
        let holder = self.new_holder(state, &grant)?;
        let floor = run.map_or(self.beside_from, |run| run.floor.max(self.beside_from));
        // At a run's first resume, any rows are those of the session's previous run.
        let (kept, passed): (Vec<_>, Vec<_>) = state
            .steps_of(session)
            .partition(|(step, _)| run.is_some() && *step >= floor);
        let given_up = self.given_up.0.range(floor..);
        let mut remembered: BTreeSet<_> = kept.iter().map(|(step, _)| step).collect();
        remembered.extend(given_up.clone().chain([&self.step]));
        if remembered.len() > STEPS_MAX {
            return Err(CommandError::StepLimit);
        }
        let ended = kept.iter().filter(|(step, _)| self.ends(*step));
        let ends_an_attempt = ended.chain(&passed).any(|(_, row)| row.running.is_some());
        let metadata = self.metadata.as_ref();
        let metadata = metadata.filter(|new| **new != grant.terms.metadata);
        // A run's first resume ends the step that acquired the grant.
        let new = ends_an_attempt || run.is_none() || holder.is_some() || metadata.is_some();
        if let Some(metadata) = metadata {
            grant.terms.metadata = metadata.clone();
        }
        let passed: Vec<_> = passed.into_iter().map(|(step, _)| step).collect();
        let row = StepRow::after(own, self.attempt, self.request_id);
        let grant = match new {
            true => cx.reissue(grant, holder)?,
            false => grant,
        };

        let first_epoch = self.first_epoch;
        cx.state.set_run(&self.scope, Run { first_epoch, floor });
        let steps = &mut cx.state.rows.steps;
        for step in passed {
            steps.remove(&(session, step));
        }
        for step in given_up {
            steps.put((session, *step), StepRow::GIVEN_UP);
        }
        steps.put((session, self.step), row);
        Ok(Outcome::Resumed { grant, new })
    }
}

impl Resume {
    /// Returns the run's current grant. Also returns the run's state, unless no step has begun.
    fn grant_of_run(&self, state: &State) -> Result<(IssuedGrant, Option<Run>), CommandError> {
        state.check_may_acquire(&self.session, &self.scope)?;
        let row = state.rows.scopes.get(&self.scope);
        let run = row
            .and_then(ScopeRow::held)
            .and_then(|held| held.origin.run);
        let epoch = match row.zip(run) {
            Some((row, run)) if run.first_epoch == self.first_epoch => row.epoch,
            Some(_) => return Err(state.why_not_current(row, self.first_epoch)),
            None => self.first_epoch,
        };
        let grant = state.current_grant(&self.scope, &self.session, epoch)?;
        Ok((grant, run))
    }

    /// Refuses a step that is over, or an attempt that was replaced. Otherwise returns the step's
    /// row, if it has begun.
    fn own_row<'a>(
        &self,
        state: &'a State,
        run: Option<Run>,
    ) -> Result<Option<&'a StepRow>, CommandError> {
        let key = (SessionKey::from(&self.session), self.step);
        let own = run.and_then(|_| state.rows.steps.get(&key));
        let is_over = self.step < self.beside_from
            || self.given_up.0.contains(&self.step)
            || run.is_some_and(|run| self.step < run.floor)
            || own.is_some_and(|own| own.running.is_none());
        if is_over {
            return Err(CommandError::StepOver);
        }
        match own.and_then(|own| own.attempt).zip(self.attempt) {
            Some((highest, attempt)) if attempt < highest => Err(CommandError::StepRetried {
                highest: Some(highest),
            }),
            _ if own.is_some_and(|own| own.replaced.contains(&self.request_id)) => {
                Err(CommandError::StepRetried { highest: None })
            }
            _ => Ok(own),
        }
    }

    /// Returns the holder that this resume names, if that differs from the grant's.
    fn new_holder(
        &self,
        state: &State,
        grant: &IssuedGrant,
    ) -> Result<Option<Holder>, CommandError> {
        let Some(holder) = self.holder.clone().filter(|new| *new != grant.holder) else {
            return Ok(None);
        };
        let principal = state.principal_of((&self.session).into());
        match state.is_open() || principal.is_some_and(|principal| principal.owns(&holder)) {
            true => Ok(Some(holder)),
            false => Err(CommandError::PermissionDenied),
        }
    }

    /// Whether this resume ends the running attempt of a step that is not below the floor.
    fn ends(&self, step: StepNumber) -> bool {
        step == self.step || self.given_up.0.contains(&step)
    }
}

impl State {
    /// Returns the run's current grant, if the attempt that `resume` has begun is not over.
    ///
    /// # Errors
    /// Fails if the run has lost its grant, or if the attempt is over or has not begun.
    pub fn running_step(&self, resume: &Resume) -> Result<IssuedGrant, CommandError> {
        let (grant, run) = resume.grant_of_run(self)?;
        match resume.own_row(self, run)? {
            Some(own) if own.running == Some(resume.request_id) => Ok(grant),
            Some(_) => Err(CommandError::StepRetried { highest: None }),
            None => Err(CommandError::StepOver),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, epoch, request_id, scope, session};

    #[test]
    fn the_stored_form_never_changes() {
        let step = |number| StepNumber::new(number).unwrap();
        let command = Resume {
            scope: scope("a"),
            session: session(),
            first_epoch: epoch(1),
            request_id: request_id(9),
            step: step(5),
            attempt: AttemptNumber::new(2).ok(),
            beside_from: step(2),
            given_up: GivenUp::new(vec![step(4), step(3)]).unwrap(),
            holder: Holder::parse("agent").ok(),
            metadata: None,
        };
        assert_command(
            command,
            "223d8a023a0a016112190a1000000000000000000000000000000007120508ac021002188180808a\
             978ca3032009280530023802420203044a056167656e74",
        );
    }
}
