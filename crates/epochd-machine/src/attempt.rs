//! What a session stores of its task.

use std::sync::Arc;

use epoch_core::{AttemptNumber, Principal, Task};

use crate::map::{Direct, MapKey};
use crate::{RowHasher, proto, stored_struct, stored_value};

const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// How long a task's highest attempt is kept after its last session: from 1 s to 366 days.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskRetention(u64);

/// A retention out of bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it must be from 1 s to 366 days")]
pub struct TaskRetentionError;

impl TaskRetention {
    /// Checks the range.
    ///
    /// # Errors
    /// Out of range.
    pub fn from_ms(ms: u64) -> Result<Self, TaskRetentionError> {
        let is_valid = (1_000..=366 * DAY_MS).contains(&ms);
        is_valid.then_some(Self(ms)).ok_or(TaskRetentionError)
    }

    pub(crate) fn ms(self) -> u64 {
        self.0
    }
}

impl Default for TaskRetention {
    /// 7 days.
    fn default() -> Self {
        Self(7 * DAY_MS)
    }
}

/// The attempt that an open names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptTerms {
    /// Its task.
    pub task: Task,
    /// Its number.
    pub number: AttemptNumber,
    /// The leader's setting. It travels in the command, so that nodes with other settings stay equal.
    pub retention: TaskRetention,
}

/// The attempt that a session belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionAttempt {
    /// As its open named it.
    pub terms: AttemptTerms,
    /// The attempt that has ended the session.
    pub replaced_by: Option<AttemptNumber>,
}

impl SessionAttempt {
    pub(crate) fn hash(&self, hasher: &mut RowHasher) {
        let terms = &self.terms;
        hasher.text(terms.task.as_str()).u64(terms.number.get());
        hasher.u64(terms.retention.ms());
        hasher.u64(self.replaced_by.map_or(0, AttemptNumber::get));
    }
}

/// A task inside the machine. It has the name's digest, so that a long name costs nothing more.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskKey {
    pub(crate) digest: [u8; 16],
    pub(crate) principal: Option<Principal>,
}

impl TaskKey {
    /// Each principal has its own tasks. Callers without one share theirs.
    #[must_use]
    pub fn new(principal: Option<&Principal>, task: &Task) -> Self {
        Self {
            digest: task.digest(),
            principal: principal.cloned(),
        }
    }
}

impl MapKey for TaskKey {
    type Search = Direct;
}

stored_value!(Task as String, |name| name.as_str().into(), |text| {
    Self::parse(&text)
});
stored_value!(AttemptNumber as u64, |number| number.get(), |n| Self::new(
    n
));
stored_value!(TaskRetention as u64, |retention| retention.0, |ms| {
    Self::from_ms(ms)
});
stored_struct!(TaskKey as TaskKey { principal, digest });
stored_struct!(AttemptTerms as AttemptTerms { task, number, retention as retention_ms });
stored_struct!(SessionAttempt as SessionAttempt { terms, replaced_by });
stored_value!(Arc<SessionAttempt> as proto::SessionAttempt, |attempt| SessionAttempt::store(attempt),
    |message| SessionAttempt::parse_stored(message).map(Self::new));
