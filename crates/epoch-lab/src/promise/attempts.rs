//! Checks P7 (the newest attempt wins). Also computes from when a higher attempt may end a session
//! early, which is an exception to P6 (no early loss). All records must belong to one principal.

use std::collections::BTreeMap;
use std::ops::Bound;

use epoch_core::{AttemptNumber, Task, TaskAttempt};

use super::{Suspect, Violation, broken};
use crate::record::{AttemptGain, AttemptSuccess};

pub(crate) const P7: &str = "P7 the newest attempt wins";

/// P7: once a call of an attempt has returned, no later call of a lower attempt of its task succeeds.
///
/// A waiting acquire is sent long before it is granted. To find a wait that was granted too late,
/// run the check again with log indexes as the times.
///
/// The promise does not hold across a restore or a rollback of the cluster's disks, or beyond the
/// task's retention period.
///
/// # Errors
/// The first success of a replaced attempt.
pub fn newest_attempt_wins(records: &[AttemptSuccess]) -> Result<(), Violation> {
    let mut by_sent: Vec<_> = records.iter().collect();
    by_sent.sort_by_key(|record| record.sent);
    let mut by_returned = by_sent.clone();
    by_returned.sort_by_key(|record| record.returned);
    let mut returned = by_returned.into_iter().peekable();

    // For each task, the highest attempt that had an answer before `late` was sent.
    let mut highest = BTreeMap::new();
    for late in by_sent {
        while let Some(record) = returned.next_if(|record| record.returned < late.sent) {
            let so_far = highest.entry(&record.attempt.task).or_insert(record);
            if record.attempt.number > so_far.attempt.number {
                *so_far = record;
            }
        }
        if let Some(newest) = highest.get(&late.attempt.task)
            && newest.attempt.number > late.attempt.number
        {
            return violation(newest, late);
        }
    }
    Ok(())
}

fn violation(newest: &AttemptSuccess, late: &AttemptSuccess) -> Result<(), Violation> {
    let (what, suspect) = match &late.gain {
        AttemptGain::Session => ("opened a session", Suspect::Session(late.session)),
        AttemptGain::Renewal => ("was renewed", Suspect::Session(late.session)),
        AttemptGain::Grant(scope, epoch) => ("got a grant", Suspect::Grant(scope.clone(), *epoch)),
    };
    let higher = newest.attempt.number;
    let evidence = format!("{} {what} after attempt {higher} had begun", late.attempt);
    broken(P7, evidence, [Suspect::Session(newest.session), suspect])
}

/// The earliest time at which each attempt may have been replaced. From then on, P6 allows that
/// attempt's sessions to end.
#[derive(Debug, Default)]
pub struct Replacements {
    /// For each task and attempt number, this holds the time of the first request to open a session
    /// with that number or a higher number.
    first_sent: BTreeMap<Task, BTreeMap<AttemptNumber, u64>>,
}

impl Replacements {
    /// Builds the table from `opens`, which lists every request to open a session that may have
    /// taken effect, with the time at which it was sent.
    pub fn of(opens: impl IntoIterator<Item = (TaskAttempt, u64)>) -> Self {
        let mut first_sent = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (TaskAttempt { task, number }, sent) in opens {
            let first = first_sent
                .entry(task)
                .or_default()
                .entry(number)
                .or_insert(sent);
            *first = sent.min(*first);
        }
        for numbers in first_sent.values_mut() {
            let mut earliest = u64::MAX;
            for sent in numbers.values_mut().rev() {
                earliest = earliest.min(*sent);
                *sent = earliest;
            }
        }
        Self { first_sent }
    }

    /// Returns the time at which a higher attempt of the same task first sent a request to open a
    /// session.
    #[must_use]
    pub fn possible_from(&self, attempt: &TaskAttempt) -> Option<u64> {
        let higher = (Bound::Excluded(attempt.number), Bound::Unbounded);
        let next = self.first_sent.get(&attempt.task)?.range(higher).next();
        next.map(|(_, sent)| *sent)
    }
}
