//! Cases in which requests overlap.

use std::collections::BTreeSet;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use epoch_core::Reason;

use super::harness::{SuiteRun, admitted, panicked, refused, replayed, same, superseded, within};
use super::resource::{Answer, Failure, Request};
use super::schedule::StepSchedule;

const OLD: usize = 0;
const NEW: usize = 1;
const PARALLEL_WRITES: usize = 50;

/// What the holder of epoch 42 does while the holder of 41 writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rival {
    Write,
    Barrier,
    /// Sends the old holder's intent.
    SameIntent,
    /// Writes if the revision is still what it was before the race.
    SameRevision,
}

#[derive(Debug, Clone, Copy)]
struct Race {
    /// Whether the scope has a fence before the race.
    fenced: bool,
    rival: Rival,
    /// The index of the request that runs first.
    first: usize,
}

/// Pauses one holder at each of its steps in turn, and lets the other holder run as far as it can
/// meanwhile. Both holders get each role.
pub(super) fn takeover(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    overtake(suite, true)
}

/// Runs the same races as [`takeover`], but in a scope that has no fence yet, and therefore no row
/// to lock.
pub(super) fn first_write(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    overtake(suite, false)
}

fn overtake(suite: &mut SuiteRun<'_>, fenced: bool) -> Result<String, Failure> {
    let mut traces = Vec::new();
    for lead in 1..=steps(suite)? {
        for (rival, first) in [
            (Rival::Write, OLD),
            (Rival::Write, NEW),
            (Rival::Barrier, OLD),
        ] {
            let race = Race {
                fenced,
                rival,
                first,
            };
            traces.push(race.run(suite, iter::once(lead).chain(iter::repeat(usize::MAX)))?);
        }
    }
    Ok(counted(&traces))
}

/// Runs many races with turns of random length. The round's number is the seed, so every run
/// repeats the same races.
pub(super) fn interleavings(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    const RIVALS: [Rival; 4] = [
        Rival::Write,
        Rival::Barrier,
        Rival::SameIntent,
        Rival::SameRevision,
    ];
    let steps = steps(suite)?;
    let mut traces = Vec::new();
    for round in 0..suite.interleavings {
        let mut random = fastrand::Rng::with_seed(round);
        let race = Race {
            fenced: random.bool(),
            rival: RIVALS[random.usize(..RIVALS.len())],
            first: random.usize(OLD..=NEW),
        };
        // Short turns give many different orders; a long first turn reaches the late steps.
        let lead = random.usize(1..=steps);
        let turns = iter::once(lead).chain(iter::repeat_with(|| random.usize(1..=3)));
        let trace = race.run(suite, turns);
        traces.push(trace.map_err(within(format!("round {round}")))?);
    }
    Ok(counted(&traces))
}

fn counted(traces: &[String]) -> String {
    let distinct = traces.iter().collect::<BTreeSet<_>>().len();
    let blocked = traces.iter().filter(|trace| trace.contains('!')).count();
    let all = traces.len();
    format!("{all} races, {distinct} distinct, {blocked} with a wait or a conflict")
}

/// Returns the number of steps in an admitted write, which is one more than the number of its pause
/// points.
fn steps(suite: &mut SuiteRun<'_>) -> Result<usize, Failure> {
    let (_, old, _) = suite.old_and_new()?;
    let pauses = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&pauses);
    let count = Arc::new(move || _ = counter.fetch_add(1, Ordering::Relaxed));
    let answer = suite.resource.send(&old.append("alone"), count)?;
    same("a write alone", &answer, &admitted("alone", 1))?;
    match pauses.load(Ordering::Relaxed) {
        0 | 1 => Err("`send` must call `pause` before and after the data changes".into()),
        pauses => Ok(pauses + 1),
    }
}

impl Race {
    /// Lets the holders take turns of the given numbers of steps. Returns the race and its trace.
    fn run(
        self,
        suite: &mut SuiteRun<'_>,
        mut turns: impl Iterator<Item = usize>,
    ) -> Result<String, Failure> {
        let (scope, old, new) = suite.old_and_new()?;
        if self.fenced {
            suite.append(&old, "before", 1)?;
        }
        let revision = Some(u64::from(self.fenced));
        let rival = match self.rival {
            Rival::Write => new.append("new"),
            Rival::Barrier => new.barrier(),
            Rival::SameIntent => new.append("old"),
            Rival::SameRevision => new.write("new", |write| write.expected_revision = revision),
        };
        let suite = &*suite;
        StepSchedule::run(suite.resource, [&old.append("old"), &rival], |schedule| {
            let mut play = || {
                // The state at the moment when the new holder got its answer.
                let mut taken_over = None;
                let mut index = self.first;
                while schedule.answer(OLD).is_none() || schedule.answer(NEW).is_none() {
                    for _ in 0..turns.next().unwrap_or(usize::MAX) {
                        let can_continue = schedule.step(index)?;
                        if taken_over.is_none() && schedule.answer(NEW).is_some() {
                            taken_over = Some(suite.resource.read(&scope)?);
                        }
                        if !can_continue {
                            break;
                        }
                    }
                    index = 1 - index;
                }
                let what = "a late write changed the state after the new holder's answer";
                same(what, &Some(suite.resource.read(&scope)?), &taken_over)?;
                self.judge(suite, &rival, [schedule.answer(OLD), schedule.answer(NEW)])
            };
            let result = play();
            let name = format!("{self:?}, steps {}", schedule.trace);
            result.map_err(within(&name)).map(|()| name)
        })
    }

    /// Checks that the answers and the state are what running the two requests serially, in either
    /// order, would give.
    fn judge(
        self,
        suite: &SuiteRun<'_>,
        rival: &Request,
        answers: [Option<&Answer>; 2],
    ) -> Result<(), Failure> {
        let mut entries: Vec<_> = self.fenced.then_some("before").into_iter().collect();
        let mut append = |payload| {
            entries.push(payload);
            u64::try_from(entries.len()).map(|revision| admitted(payload, revision))
        };
        let old_first = matches!(answers[OLD], Some(Answer::Admitted { .. }));
        let old = if old_first {
            append("old")?
        } else {
            superseded(self.rival == Rival::SameIntent)
        };
        let new = match self.rival {
            Rival::Barrier => Answer::Advanced { raised: true },
            Rival::SameIntent if old_first => replayed("old", u64::from(self.fenced) + 1),
            Rival::SameIntent => append("old")?,
            Rival::SameRevision if old_first => refused(Reason::RevisionMismatch),
            Rival::Write | Rival::SameRevision => append("new")?,
        };
        let what = "the answers of the old and the new holder";
        same(what, &answers, &[Some(&old), Some(&new)])?;
        suite.expect_entries(&rival.scope, 42, &entries)
    }
}

/// When many copies of one request are sent, exactly one must take effect, and all the others must
/// get the same answer.
pub(super) fn one_intent(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let (scope, _, new) = suite.old_and_new()?;
    // The barrier lets the guard verify the certificate once, instead of in every copy.
    let raised = Answer::Advanced { raised: true };
    suite.expect("the barrier", &new.barrier(), &raised)?;
    let suite = &*suite;
    let request = new.append("once");
    let start = std::sync::Barrier::new(PARALLEL_WRITES);
    let answers = thread::scope(|threads| {
        let send = || {
            start.wait();
            suite.send(&request)
        };
        let senders: Vec<_> = (0..PARALLEL_WRITES).map(|_| threads.spawn(send)).collect();
        let ended: Vec<_> = senders.into_iter().map(|sender| sender.join()).collect();
        let answers = ended
            .into_iter()
            .map(|ended| ended.unwrap_or_else(|panic| Err(panicked(&*panic))));
        answers.collect::<Result<Vec<_>, _>>()
    })?;
    let count = |expected: Answer| answers.iter().filter(|answer| **answer == expected).count();
    let counts = (count(admitted("once", 1)), count(replayed("once", 1)));
    same("effects and replays", &counts, &(1, PARALLEL_WRITES - 1))?;
    suite.expect_entries(&scope, 42, &["once"])?;
    Ok(format!("{PARALLEL_WRITES} writes"))
}
