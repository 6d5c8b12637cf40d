//! This file counts the places that retried tasks take, and computes each principal's limit.
//!
//! A task takes a place while it has a row, or runs an attempt that will leave one. With
//! [`Rule::TASK_LIMITS`], an Open is refused if it needs a place and none is left. So the end of a
//! session, which cannot be refused, always finds room for its row, and no task is forgotten early.
//!
//! As with records, an owner without an explicit limit may use half of the room that all other
//! owners leave free. All tasks without a principal count as belonging to one owner.

use epoch_core::Principal;

use crate::map::OrdMap;
use crate::{AttemptTerms, CommandError, Format, Rule, State, TaskKey};

const EARLIER_TASKS_MAX: usize = if cfg!(test) { 4 } else { 2_000_000 };

/// Returns the maximum number of remembered tasks, which bounds memory. [`Rule::TASK_LIMITS`]
/// doubles it, so that a sole tenant keeps the room that it had, and all tasks that run during the
/// raise still fit.
#[must_use]
pub fn tasks_max(format: Format) -> usize {
    match Rule::TASK_LIMITS.holds_at(format) {
        true => 2 * EARLIER_TASKS_MAX,
        false => EARLIER_TASKS_MAX,
    }
}

/// A number of tasks, for each owner and in total. An owner without tasks has no entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TaskCounts {
    by_owner: OrdMap<Option<Principal>, usize>,
    total: usize,
}

impl TaskCounts {
    pub(crate) fn of(&self, owner: &Option<Principal>) -> usize {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Adds one task to an owner's count, or subtracts one.
    pub(crate) fn count(
        &mut self,
        owner: &Option<Principal>,
        operation: fn(usize, usize) -> usize,
    ) {
        self.total = operation(self.total, 1);
        match operation(self.of(owner), 1) {
            0 => self.by_owner.remove(owner),
            tasks => self.by_owner.insert(owner.clone(), tasks),
        };
    }
}

impl State {
    /// The retried tasks that are remembered, and those that are running.
    fn task_counts(&self) -> [&TaskCounts; 2] {
        [
            &self.rows.tasks.index.counts,
            &self.rows.sessions.index.retried_tasks,
        ]
    }

    /// The places that all retried tasks take.
    #[must_use]
    pub fn total_retried_tasks(&self) -> usize {
        self.task_counts().iter().map(|counts| counts.total).sum()
    }

    /// The places that one owner's retried tasks take.
    #[must_use]
    pub fn retried_tasks(&self, owner: &Option<Principal>) -> usize {
        self.task_counts()
            .iter()
            .map(|counts| counts.of(owner))
            .sum()
    }

    /// The owners that have retried tasks.
    pub fn task_owners(&self) -> impl Iterator<Item = &Option<Principal>> {
        let [remembered, running] = self.task_counts();
        let only_running = running.by_owner.keys();
        let only_running = only_running.filter(move |owner| remembered.of(owner) == 0);
        remembered.by_owner.keys().chain(only_running)
    }

    /// Returns the places that an owner's retried tasks may take now, under [`Rule::TASK_LIMITS`].
    #[must_use]
    pub fn task_limit(&self, owner: &Option<Principal>) -> usize {
        let others = self.total_retried_tasks() - self.retried_tasks(owner);
        let left = tasks_max(self.format()).saturating_sub(others);
        match owner
            .as_ref()
            .and_then(|principal| self.limits(principal).tasks)
        {
            Some(limit) => usize::try_from(limit).map_or(left, |limit| limit.min(left)),
            None => left / 2,
        }
    }

    /// Checks that a task has a place already, or that its owner has one left.
    pub(crate) fn check_room_for_task(&self, task: &TaskKey) -> Result<(), CommandError> {
        let running = self.running_attempt(task);
        if running.is_some_and(AttemptTerms::is_remembered) || self.rows.tasks.contains_key(task) {
            return Ok(());
        }
        let owner = &task.principal;
        let tasks_max = self.task_limit(owner);
        match !self.follows(Rule::TASK_LIMITS) || self.retried_tasks(owner) < tasks_max {
            true => Ok(()),
            false => Err(CommandError::PrincipalTaskLimit { tasks_max }),
        }
    }
}
