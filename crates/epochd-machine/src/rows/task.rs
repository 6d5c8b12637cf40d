//! The highest attempts of tasks.
//!
//! Invariant: all live sessions of a task belong to one attempt, and a task has a row here only
//! while it has no live session. The sessions or the row give the task's highest attempt, and a
//! lower attempt is refused. Without the row, an old attempt that wakes up after a later one has
//! finished would get the highest epoch, and overwrite the finished job's result.
//!
//! Attempt 1 leaves no row, because there is no lower attempt to refuse. So most jobs leave nothing
//! behind. An attempt [without a retention](crate::TaskRetention::NONE) leaves no row either. All
//! live sessions of a task agree on whether they leave one.

mod room;

use epoch_core::{AttemptNumber, Principal};

pub(crate) use self::room::TaskCounts;
pub use self::room::tasks_max;
use crate::map::OrdSet;
use crate::{
    AttemptTerms, DecodeError, Format, LoadError, Loader, RowHasher, RowKind, Rule, State,
    Stored as _, TableIndex, TaskKey, field, proto,
};

/// The maximum number of live sessions of one task. It bounds the work of replacing them.
pub const TASK_SESSIONS_MAX: usize = if cfg!(test) { 3 } else { 4_096 };

/// A task without a live session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TaskRow {
    pub(crate) highest: AttemptNumber,
    /// When the row is removed, in milliseconds of replicated time.
    pub(crate) kept_until_ms: u64,
}

impl RowKind for TaskRow {
    type Key = TaskKey;
    type Message = proto::TaskRow;
    type Index = TaskIndex;
    const SURVIVES_RESTORE: bool = true;

    fn to_message(&self, key: &TaskKey) -> proto::TaskRow {
        proto::TaskRow {
            principal: key.principal.store(),
            digest: key.digest.store(),
            highest: self.highest.store(),
            kept_until_ms: self.kept_until_ms,
        }
    }

    fn from_message(row: proto::TaskRow) -> Result<(TaskKey, Self), DecodeError> {
        let key = TaskKey {
            digest: field!(row.digest),
            principal: field!(row.principal),
        };
        let task = Self {
            highest: field!(row.highest),
            kept_until_ms: row.kept_until_ms,
        };
        Ok((key, task))
    }

    fn key_bytes(key: &TaskKey) -> Vec<u8> {
        let principal = key.principal.as_ref().map_or("", Principal::as_str);
        [&[6, 16][..], &key.digest, principal.as_bytes()].concat()
    }

    fn hash(&self, key: &TaskKey, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 16]).bytes(&key.digest);
        hasher.principal(key.principal.as_ref());
        hasher.u64(self.highest.get()).u64(self.kept_until_ms);
    }

    fn load(self, key: TaskKey, loader: &mut Loader) -> Result<(), LoadError> {
        let state = &mut loader.state;
        let has_room = state.rows.tasks.len() < tasks_max(Format::NEWEST);
        LoadError::unless(has_room, "too many tasks")?;
        let is_idle = state.sessions_of_task(&key).next().is_none();
        LoadError::unless(is_idle, "a task has both a row and a live session")?;
        state.rows.tasks.put_new(key, self)
    }

    fn format(&self) -> Format {
        Rule::TASKS.since
    }
}

type Owner = Option<Principal>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TaskIndex {
    /// All rows, by the end of their retention.
    by_time: OrdSet<(u64, TaskKey)>,
    /// Each principal's rows, by the end of their retention.
    by_owner: OrdSet<(Owner, u64, [u8; 16])>,
    /// How many rows each principal has.
    counts: TaskCounts,
    /// The principals, ordered by their number of rows.
    by_count: OrdSet<(usize, Owner)>,
}

impl TaskIndex {
    fn count(&mut self, owner: &Owner, operation: fn(usize, usize) -> usize) {
        let before = self.counts.of(owner);
        self.counts.count(owner, operation);
        self.by_count.remove(&(before, owner.clone()));
        let after = operation(before, 1);
        if after > 0 {
            self.by_count.insert((after, owner.clone()));
        }
    }

    /// Returns the task to evict next: the oldest row of the principal that has the most rows. So a
    /// tenant that creates many tasks evicts its own, and not those of smaller tenants.
    fn next_to_evict(&self) -> Option<TaskKey> {
        let (_, largest) = self.by_count.last()?;
        let mut rows = self.by_owner.iter_from(|(owner, ..)| owner >= largest);
        let (principal, _, digest) = rows.next()?.clone();
        Some(TaskKey { digest, principal })
    }
}

impl TableIndex<TaskRow> for TaskIndex {
    fn add(&mut self, key: &TaskKey, row: &TaskRow) {
        self.by_time.insert((row.kept_until_ms, key.clone()));
        self.by_owner
            .insert((key.principal.clone(), row.kept_until_ms, key.digest));
        self.count(&key.principal, usize::saturating_add);
    }

    fn remove(&mut self, key: &TaskKey, row: &TaskRow) {
        self.by_time.remove(&(row.kept_until_ms, key.clone()));
        self.by_owner
            .remove(&(key.principal.clone(), row.kept_until_ms, key.digest));
        self.count(&key.principal, usize::saturating_sub);
    }
}

impl State {
    /// Returns the highest attempt of a task, if one is known.
    #[must_use]
    pub fn highest_attempt(&self, task: &TaskKey) -> Option<AttemptNumber> {
        match self.running_attempt(task) {
            Some(running) => Some(running.number),
            None => Some(self.rows.tasks.get(task)?.highest),
        }
    }

    /// Returns the attempt that a task's live sessions belong to.
    pub(crate) fn running_attempt(&self, task: &TaskKey) -> Option<&AttemptTerms> {
        let session = self.sessions_of_task(task).next()?;
        self.rows.sessions.get(&session)?.attempt_terms()
    }

    /// Returns when a task without sessions will be forgotten, in milliseconds since 1970.
    #[must_use]
    pub fn task_kept_until_ms(&self, task: &TaskKey) -> Option<u64> {
        Some(self.rows.tasks.get(task)?.kept_until_ms)
    }

    /// How many tasks without sessions are remembered.
    #[must_use]
    pub fn remembered_tasks(&self) -> usize {
        self.rows.tasks.len()
    }

    /// The remembered tasks that have no sessions.
    pub fn remembered_task_keys(&self) -> impl Iterator<Item = &TaskKey> {
        self.rows.tasks.keys()
    }

    /// Remembers the number of an attempt that has no session any more. Returns whether another
    /// task had to be evicted for it before the end of that task's retention. That happens only
    /// without [`Rule::TASK_LIMITS`], where nothing has reserved the row's place.
    pub(crate) fn remember_attempt(&mut self, task: TaskKey, attempt: &AttemptTerms) -> bool {
        if !attempt.is_remembered() {
            return false;
        }
        let row = TaskRow {
            highest: attempt.number,
            kept_until_ms: self.now_ms.saturating_add(attempt.retention.ms()),
        };
        self.forget_old_tasks(1);
        let tasks_max = tasks_max(self.format());
        let tasks = &mut self.rows.tasks;
        let is_full = tasks.len() >= tasks_max && !tasks.contains_key(&task);
        if is_full && let Some(oldest) = tasks.index.next_to_evict() {
            tasks.remove(&oldest);
        }
        tasks.put(task, row);
        is_full
    }

    /// Removes up to `most` rows whose retention is over.
    pub(crate) fn forget_old_tasks(&mut self, most: usize) {
        let tasks = &mut self.rows.tasks;
        for _ in 0..most {
            match tasks.index.by_time.first() {
                Some((until_ms, task)) if *until_ms <= self.now_ms => tasks.remove(&task.clone()),
                Some(_) | None => return,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use epoch_core::Task;

    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let key = TaskKey::new(Some(&principal("p")), &Task::parse("abc").unwrap());
        let row = TaskRow {
            highest: AttemptNumber::new(3).unwrap(),
            kept_until_ms: 5,
        };
        let row = AnyRow::Task(key, row);
        AnyRow::decode(&row.encode(), Format::THIRD).unwrap_err();
        assert_row(
            &row,
            "aa01190a01701210ba7816bf8f01cfea414140de5dae222318032005",
            "0610ba7816bf8f01cfea414140de5dae222370",
            "1b31cea7b13eea732c53b941f4c02bb9",
        );
    }
}
