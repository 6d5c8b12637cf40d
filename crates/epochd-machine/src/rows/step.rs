//! The steps of a run that are not known to be over, and those among them that were given up.
//!
//! Invariant: a session's rows belong to its latest run, and none is below that run's floor. A run
//! whose grant has ended leaves its rows until the session ends, or begins another run.

use epoch_core::{AttemptNumber, Epoch, RequestId, StepNumber};

use crate::{
    DecodeError, Format, LoadError, Loader, RowHasher, RowKind, Rule, SessionKey, State,
    Stored as _, field, proto, stored_struct,
};

/// The most steps that are remembered for one run. It bounds memory, and the work of one resume.
pub const STEPS_MAX: usize = if cfg!(test) { 6 } else { 4_096 };

/// The most replaced attempts of a step whose resumes are recognised if they arrive again.
const REPLACED_MAX: usize = 8;

/// What a grant knows of its run, once a step has resumed it. Any other change of the scope's epoch
/// drops it, so a grant that was lost never comes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    /// The epoch that the run's acquire returned, by which each resume names the run.
    pub(crate) first_epoch: Epoch,
    /// All steps below this one are over.
    pub(crate) floor: StepNumber,
}

stored_struct!(Run as Run { first_epoch, floor });

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StepRow {
    /// The highest attempt that a resume has named.
    pub(crate) attempt: Option<AttemptNumber>,
    /// The request id of the running attempt's resume; `None` if the step was given up.
    pub(crate) running: Option<RequestId>,
    /// The request ids of the latest attempts before it, the newest first.
    pub(crate) replaced: Vec<RequestId>,
}

impl StepRow {
    pub(crate) const GIVEN_UP: Self = Self {
        attempt: None,
        running: None,
        replaced: Vec::new(),
    };

    /// Returns the row of a step once a further attempt has begun.
    pub(crate) fn after(
        before: Option<&Self>,
        attempt: Option<AttemptNumber>,
        request_id: RequestId,
    ) -> Self {
        let replaced = before.into_iter();
        let replaced = replaced.flat_map(|row| row.running.iter().chain(&row.replaced));
        Self {
            attempt: attempt.or(before.and_then(|row| row.attempt)),
            running: Some(request_id),
            replaced: replaced.copied().take(REPLACED_MAX).collect(),
        }
    }
}

impl RowKind for StepRow {
    type Key = (SessionKey, StepNumber);
    type Message = proto::StepRow;
    type Index = ();
    const SURVIVES_RESTORE: bool = false;

    fn to_message(&self, (session, step): &Self::Key) -> proto::StepRow {
        proto::StepRow {
            session: session.store(),
            step: step.get(),
            attempt: self.attempt.store(),
            request_id: self.running.store(),
            replaced: self.replaced.store(),
        }
    }

    fn from_message(row: proto::StepRow) -> Result<(Self::Key, Self), DecodeError> {
        let key = (field!(row.session), field!(row.step));
        let row = Self {
            attempt: field!(row.attempt),
            running: field!(row.request_id),
            replaced: field!(row.replaced),
        };
        Ok((key, row))
    }

    fn key_bytes((session, step): &Self::Key) -> Vec<u8> {
        let step = step.get().to_be_bytes();
        [&[6, 18][..], &session.to_be_bytes(), &step].concat()
    }

    fn hash(&self, (session, step): &Self::Key, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 18]).session(*session).u64(step.get());
        hasher.u64(self.attempt.map_or(0, AttemptNumber::get));
        hasher.u64(self.running.map_or(0, RequestId::get));
        for request_id in &self.replaced {
            hasher.u64(request_id.get());
        }
    }

    fn load(self, key: Self::Key, loader: &mut Loader) -> Result<(), LoadError> {
        let has_session = loader.state.rows.sessions.contains_key(&key.0);
        LoadError::unless(has_session, "a step has no session")?;
        loader.state.rows.steps.put_new(key, self)
    }

    fn format(&self) -> Format {
        Rule::STEPS.since
    }
}

impl State {
    /// A session's steps, the lowest first.
    pub(crate) fn steps_of(
        &self,
        session: SessionKey,
    ) -> impl Iterator<Item = (StepNumber, &StepRow)> {
        let from = self.rows.steps.iter_from(move |(key, _)| *key >= session);
        from.map_while(move |((key, step), row)| (*key == session).then_some((*step, row)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, key, request_id};

    #[test]
    fn the_stored_form_never_changes() {
        let row = StepRow {
            attempt: AttemptNumber::new(2).ok(),
            running: Some(request_id(9)),
            replaced: Vec::new(),
        };
        let key = (key(3, 1), StepNumber::new(3).unwrap());
        assert_row(
            &AnyRow::Step(key, row),
            "ba010c0a0408031001100318022009",
            "06120000000000000003000000010000000000000003",
            "660f0113eb64e4a5e2e58a148ee77ac4",
        );
    }
}
