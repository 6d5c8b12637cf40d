//! What a session stores of its task.

use std::sync::Arc;

use epoch_core::{AttemptNumber, Principal, Task};

use crate::map::{Direct, MapKey};
use crate::{Format, RowHasher, Rule, proto, stored_struct, stored_value};

const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// How long a task's highest attempt is kept after its last session: from 1 s to 366 days, or
/// [not at all](Self::NONE).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskRetention(u64);

/// A retention out of bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it must be from 1 s to 366 days")]
pub struct TaskRetentionError;

impl TaskRetention {
    /// The attempt's number orders only the task's live sessions.
    pub const NONE: Self = Self(0);

    /// Checks the range.
    ///
    /// # Errors
    /// Fails if the value is out of range.
    pub fn from_ms(ms: u64) -> Result<Self, TaskRetentionError> {
        let is_valid = (1_000..=366 * DAY_MS).contains(&ms);
        is_valid.then_some(Self(ms)).ok_or(TaskRetentionError)
    }

    pub(crate) fn ms(self) -> u64 {
        self.0
    }
}

impl Default for TaskRetention {
    /// The default retention is 7 days.
    fn default() -> Self {
        Self(7 * DAY_MS)
    }
}

/// The attempt that an open names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptTerms {
    /// The attempt's task.
    pub task: Task,
    /// The attempt's number.
    pub number: AttemptNumber,
    /// The task retention, taken from the leader's settings. It is part of the command, so that
    /// nodes with different settings still reach the same state.
    pub retention: TaskRetention,
}

impl AttemptTerms {
    /// Whether the attempt leaves a row when its last session ends, and so needs a place until then.
    pub(crate) fn is_remembered(&self) -> bool {
        self.number > AttemptNumber::FIRST && self.retention != TaskRetention::NONE
    }

    /// The lowest format that can store `terms`.
    pub(crate) fn format_of(terms: Option<&Self>) -> Format {
        let is_forgotten = terms.is_some_and(|terms| terms.retention == TaskRetention::NONE);
        let of_retention = Rule::FORGOTTEN_ATTEMPTS.format_if(is_forgotten);
        of_retention.max(Rule::TASKS.format_if(terms.is_some()))
    }
}

/// The attempt that a session belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionAttempt {
    /// The attempt, as the session's Open named it.
    pub terms: AttemptTerms,
    /// If a higher attempt has ended the session, this is that attempt's number.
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

/// Identifies a task in the state. It holds a digest of the task's name, so that a long name costs
/// no more than a short one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskKey {
    pub(crate) digest: [u8; 16],
    pub(crate) principal: Option<Principal>,
}

impl TaskKey {
    /// The key of a principal's task. Each principal has its own tasks, and all callers without a
    /// principal share one set.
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
    match ms {
        0 => Ok(Self::NONE),
        _ => Self::from_ms(ms),
    }
});
stored_struct!(TaskKey as TaskKey { principal, digest });
stored_struct!(AttemptTerms as AttemptTerms { task, number, retention as retention_ms });
stored_struct!(SessionAttempt as SessionAttempt { terms, replaced_by });
stored_value!(Arc<SessionAttempt> as proto::SessionAttempt, |attempt| SessionAttempt::store(attempt),
    |message| SessionAttempt::parse_stored(message).map(Self::new));
