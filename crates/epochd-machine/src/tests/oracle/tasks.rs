//! This model checks which attempts may open a session, and which sessions such an open ends.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::AttemptNumber;

use super::{CheckResult, Transition};
use crate::{
    AttemptTerms, Command, CommandError, Format, Outcome, SessionKey, SessionState, State,
    StateEvent, TaskKey, TaskRetention, tasks_max,
};

/// The live sessions that have a task.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RunningAttempts(BTreeMap<SessionKey, (TaskKey, AttemptNumber)>);

impl RunningAttempts {
    pub(super) fn of(state: &State) -> Self {
        let sessions = state.sessions();
        Self(
            sessions
                .filter_map(|(key, row)| Some((key, (row.task()?, row.attempt_terms()?.number))))
                .collect(),
        )
    }

    fn has(&self, task: &TaskKey) -> bool {
        self.0.values().any(|(running, _)| running == task)
    }

    /// Follows a command, and returns the sessions that it has replaced.
    pub(super) fn learn(&mut self, command: &Command, outcome: &Outcome) -> Vec<SessionKey> {
        match (command, outcome, attempt_of(command)) {
            (_, Outcome::Opened { session, .. }, Some((task, number))) => {
                self.0.insert(session.into(), (task.clone(), number));
                let lower = self
                    .0
                    .extract_if(.., |_, other| other.0 == task && other.1 < number);
                return lower.map(|(session, _)| session).collect();
            }
            (Command::Close(close), Outcome::Closed { closed: true, .. }, _) => {
                self.0.remove(&(&close.session).into());
            }
            (Command::Expire(expire), ..) => drop(self.0.remove(&expire.session)),
            _ => {}
        }
        Vec::new()
    }
}

fn attempt_of(command: &Command) -> Option<(TaskKey, AttemptNumber)> {
    let Command::Open(open) = command else {
        return None;
    };
    let attempt = open.attempt.as_ref()?;
    Some((
        TaskKey::new(open.principal.as_ref(), &attempt.task),
        attempt.number,
    ))
}

/// The running tasks that the cluster will forget with their last session.
fn forgettable_tasks(state: &State) -> BTreeSet<TaskKey> {
    let sessions = state.sessions().map(|(_, row)| row);
    let forgotten = sessions.filter(|row| row.attempt_terms().is_some_and(is_forgotten));
    forgotten.filter_map(SessionState::task).collect()
}

fn is_forgotten(terms: &AttemptTerms) -> bool {
    terms.number == AttemptNumber::FIRST || terms.retention == TaskRetention::NONE
}

fn asks_to_forget(command: &Command) -> bool {
    matches!(command, Command::Open(open) if open.attempt.as_ref().is_some_and(is_forgotten))
}

/// Counts each owner's retried tasks, without the code that keeps these counts.
fn check_places(state: &State) -> CheckResult {
    let running = RunningAttempts::of(state).0.into_values();
    let running: BTreeSet<_> = running.map(|(task, _)| task).collect();
    let mut tasks = &running - &forgettable_tasks(state);
    tasks.extend(state.remembered_task_keys().cloned());
    let counted = state.task_owners().all(|owner| {
        let own = tasks.iter().filter(|task| task.principal == *owner);
        own.count() == state.retried_tasks(owner)
    });
    let fit = state.format() < Format::FIFTH || tasks.len() <= tasks_max(state.format());
    ensure!(
        counted && fit && tasks.len() == state.total_retried_tasks(),
        "the places of {tasks:?} are miscounted, or too many"
    );
    Ok(())
}

/// Checks that exactly the lower attempts are refused and ended, and that only first attempts and
/// those without a retention are forgotten without an event.
pub(super) fn check_attempts(step: &Transition<'_>) -> CheckResult {
    let mut running = RunningAttempts::of(step.before);
    let rows = step.before.rows.tasks.iter();
    let kept = rows.filter(|(_, row)| row.kept_until_ms > step.after.now_ms());
    let mut highest: BTreeMap<_, _> = kept
        .map(|(task, row)| (task.clone(), row.highest))
        .collect();
    highest.extend(running.0.values().cloned());
    let has_evicted = step.events.contains(&StateEvent::TaskEvicted);
    ensure!(
        !has_evicted || step.before.format() < Format::FIFTH,
        "a task was forgotten early"
    );
    check_places(step.after)?;
    let mut forgettable = forgettable_tasks(step.before);
    for (command, outcome) in step.results() {
        let joins = attempt_of(command).is_some_and(|own| running.0.values().any(|it| *it == own));
        running.learn(command, outcome);
        match (command, outcome, attempt_of(command)) {
            (_, Outcome::Opened { .. }, Some((task, number))) => {
                match (joins, asks_to_forget(command)) {
                    (true, _) => false,
                    (false, true) => forgettable.insert(task.clone()),
                    (false, false) => forgettable.remove(&task),
                };
                let before = highest.insert(task, number);
                ensure!(
                    before <= Some(number) || has_evicted,
                    "{command:?} opened after {before:?}"
                );
            }
            (
                _,
                Outcome::Refused(CommandError::AttemptReplaced { highest: by }),
                Some((task, number)),
            ) => {
                ensure!(
                    *by > number && highest.get(&task) == Some(by),
                    "{command:?} got {outcome:?}"
                );
            }
            (_, Outcome::Refused(CommandError::PrincipalTaskLimit { .. }), Some((task, _))) => {
                let has_place = highest.contains_key(&task) && !forgettable.contains(&task);
                let needs_place = !(asks_to_forget(command) || joins || has_place);
                ensure!(needs_place, "{command:?} got {outcome:?}");
            }
            (Command::ClearTask(clear), Outcome::Done { .. }, _) => {
                highest.remove(&clear.task);
            }
            _ => {}
        }
        for task in forgettable.extract_if(.., |task| !running.has(task)) {
            highest.remove(&task);
        }
    }
    ensure!(
        running == RunningAttempts::of(step.after),
        "expected {running:?}"
    );
    ensure!(
        forgettable == forgettable_tasks(step.after),
        "expected to forget {forgettable:?}"
    );
    for (task, number) in highest {
        let known = step.after.highest_attempt(&task);
        ensure!(
            known.map_or(has_evicted, |known| known == number),
            "{task:?} is at {known:?}, not {number}"
        );
    }
    Ok(())
}
