//! Whether a run passed, and the evidence if it did not.

mod coverage;
mod questions;

use epoch_core::Reason;
use serde::Serialize;

pub use self::questions::QuestionVerdict;
use crate::figures::Figures;
use crate::judge;
use crate::observation::{
    Answer, Event, LoggedKind, NodeState, Observation, Request, Start, seconds,
};
use crate::promise::{Suspect, Violation};
use crate::question::{Outcome, RESOURCE_DRILL};
use crate::recording::Recording;

/// At most one call in this many may fail: 0.05 %.
const CALLS_PER_FAILURE: usize = 2_000;
/// The most lines of evidence for one check: as many as a person reads at a glance.
const EVIDENCE_LINES_MAX: usize = 10;
/// The most lines of evidence that show the failure itself. The other lines show what led to it.
const DIRECT_LINES_MAX: usize = 6;

/// The judgement of one recording. The JSON names are stable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// What was run.
    #[serde(flatten)]
    pub start: Start,
    /// Whether every check held, and every question passed.
    pub passed: bool,
    /// Whether the recording has no end, and nothing else is wrong with it.
    pub incomplete: bool,
    /// Whether the drill `resource` ran to its end and found no mistake, but left a question
    /// untested. Such a run has not passed.
    pub partial: bool,
    /// P1 to P7, the share of failed calls, the drill's own expectations, and the history of grants.
    pub checks: Vec<Check>,
    /// Only for the drill `resource`: the answer to each of its questions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub questions: Vec<QuestionVerdict>,
    /// Counts and times.
    pub figures: Figures,
}

/// One thing that must hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Check {
    /// The check's name, such as `P3 exactly one`.
    pub name: &'static str,
    /// Whether the check held. A check without any records holds.
    pub held: bool,
    /// How many records were checked.
    pub checked: usize,
    /// What kind of record `checked` counts.
    pub unit: &'static str,
    /// If the check failed: what happened, then the observations that show it. At most ten lines.
    pub evidence: Vec<String>,
}

/// A sentence, and the indexes of the observations that it is about.
type Failure = (String, Vec<usize>);

impl Verdict {
    /// Judges a recording, in O(n log n) time.
    #[must_use]
    pub fn of(recording: &Recording) -> Self {
        let figures = Figures::of(recording);
        let start = match recording
            .observations
            .first()
            .map(|observation| &observation.event)
        {
            Some(Event::Start(start)) => start.clone(),
            _ => Start::default(),
        };
        let (checks, questions) = match start.drill == RESOURCE_DRILL {
            true => (
                vec![expected_behaviour(recording, || None)],
                QuestionVerdict::all(recording),
            ),
            false => (cluster_checks(recording, &figures), Vec::new()),
        };
        let broken = checks.iter().filter(|check| !check.held).count();
        let answers = questions.iter().map(|question| question.verdict);
        let worst = answers.max().unwrap_or(Outcome::Passed);
        Self {
            start,
            passed: broken == 0 && worst == Outcome::Passed,
            partial: broken == 0 && worst == Outcome::Untested,
            incomplete: !recording.has_end()
                && unexpected(recording).is_none()
                && broken == 1
                && worst != Outcome::Failed,
            checks,
            questions,
            figures,
        }
    }

    /// `passed`, `FAILED`, `INCOMPLETE` or `PARTIAL`.
    #[must_use]
    pub fn outcome(&self) -> &'static str {
        match (self.passed, self.incomplete) {
            (true, _) => "passed",
            (_, true) => "INCOMPLETE",
            _ if self.partial => "PARTIAL",
            _ => "FAILED",
        }
    }

    /// The checks that did not hold.
    pub fn broken(&self) -> impl Iterator<Item = &Check> {
        self.checks.iter().filter(|check| !check.held)
    }
}

impl Check {
    fn new(
        recording: &Recording,
        name: &'static str,
        (checked, unit): (usize, &'static str),
        failure: Option<Failure>,
    ) -> Self {
        Self {
            name,
            held: failure.is_none(),
            checked,
            unit,
            evidence: failure
                .map(|failure| evidence(recording, failure))
                .unwrap_or_default(),
        }
    }
}

/// The checks of a drill that judges the cluster.
fn cluster_checks(recording: &Recording, figures: &Figures) -> Vec<Check> {
    let lives = judge::lives(recording);
    let judged = |judged: judge::Judged| {
        let failure = judged.result.err().map(|found| violated(recording, found));
        Check::new(
            recording,
            judged.name,
            (judged.checked, judged.unit),
            failure,
        )
    };
    // Judge the share of unanswered calls only if the recording has its end. The share in a
    // part says nothing about the whole run.
    let (calls, unanswered) = match recording.has_end() {
        true => (figures.calls, unanswered(recording, figures)),
        false => (0, None),
    };
    let mut checks = Vec::from(judge::promises(recording, &lives).map(judged));
    checks.extend([
        Check::new(recording, "calls answered", (calls, "calls"), unanswered),
        expected_behaviour(recording, || coverage::lack(recording, &lives)),
        judged(judge::listings::check(recording)),
    ]);
    checks
}

/// Checks that the drill saw what it expected, and ran to its end. `lack` names what a complete
/// recording still lacks.
fn expected_behaviour(recording: &Recording, lack: impl FnOnce() -> Option<&'static str>) -> Check {
    let expected = indexes(recording, |event| matches!(event, Event::Expected { .. }));
    let surprise = unexpected(recording)
        .or_else(|| cut_off(recording))
        .or_else(|| lack().map(|sentence| (sentence.to_owned(), Vec::new())));
    let checked = (expected.len(), "expectations");
    Check::new(recording, "expected behaviour", checked, surprise)
}

fn indexes(recording: &Recording, is_wanted: impl Fn(&Event) -> bool) -> Vec<usize> {
    let observations = recording.observations.iter().enumerate();
    let wanted = observations.filter(|(_, observation)| is_wanted(&observation.event));
    wanted.map(|(index, _)| index).collect()
}

fn unanswered(recording: &Recording, figures: &Figures) -> Option<Failure> {
    let Figures { failed, calls, .. } = *figures;
    if calls == 0 {
        return Some(("the history has no calls".to_owned(), Vec::new()));
    }
    (failed * CALLS_PER_FAILURE > calls).then(|| {
        let is_failed =
            |event: &Event| matches!(event, Event::Call(call) if call.answer.is_missing());
        let sentence = format!("{failed} of {calls} calls got no answer; at most 0.05 % may");
        (sentence, indexes(recording, is_failed))
    })
}

fn unexpected(recording: &Recording) -> Option<Failure> {
    for (index, observation) in recording.observations.iter().enumerate() {
        if let Event::Expected {
            what,
            instead: Some(instead),
        } = &observation.event
        {
            return Some((format!("expected that {what}, but: {instead}"), vec![index]));
        }
    }
    None
}

fn cut_off(recording: &Recording) -> Option<Failure> {
    let last = recording.observations.len().checked_sub(1);
    let sentence = "the history has no end: the file is cut off, or the drill was interrupted";
    (!recording.has_end()).then(|| (sentence.to_owned(), last.into_iter().collect::<Vec<_>>()))
}

fn violated(recording: &Recording, found: Violation) -> Failure {
    let is_about = |event: &Event| {
        found
            .suspects
            .iter()
            .any(|suspect| concerns(event, suspect))
    };
    let mut shown = indexes(recording, is_about);
    // Show the session's last renewals and the first sign of its end.
    if let [Suspect::Session(_)] = found.suspects[..]
        && let Some(end) = shown
            .iter()
            .position(|index| is_expiry(&recording.observations[*index].event))
    {
        shown.truncate(end + 1);
    }
    shown.drain(..shown.len().saturating_sub(DIRECT_LINES_MAX));
    (found.evidence, shown)
}

fn is_expiry(event: &Event) -> bool {
    match event {
        Event::Logged { kind, .. } => *kind == LoggedKind::Expired,
        Event::Call(call) => call.answer.is_refusal(Reason::SessionExpired),
        _ => false,
    }
}

fn concerns(event: &Event, suspect: &Suspect) -> bool {
    let (of_scope, of_epoch) = match suspect {
        Suspect::Grant(scope, epoch) => (scope, epoch),
        Suspect::Session(of_session) => {
            return match event {
                Event::Logged { session, .. } => session == of_session && is_expiry(event),
                Event::Call(call) if call.session.as_ref() == Some(of_session) => {
                    let renews = matches!(
                        call.request,
                        Request::Open { .. } | Request::Keepalive { .. }
                    );
                    renews || is_expiry(event)
                }
                _ => false,
            };
        }
    };
    let named = match event {
        Event::Logged { scope, epoch, .. }
        | Event::Kept { scope, epoch, .. }
        | Event::Admitted { scope, epoch, .. } => (scope, epoch),
        Event::Listed { grant, .. } => (&grant.scope, &grant.epoch),
        Event::Call(call) => match (&call.request, &call.answer) {
            (Request::Acquire { scope, .. }, Answer::Granted { epoch, .. })
            | (Request::Release { scope, epoch } | Request::Write { scope, epoch }, _) => {
                (scope, epoch)
            }
            _ => return false,
        },
        _ => return false,
    };
    named == (of_scope, of_epoch)
}

/// Builds the lines of evidence. The first line describes the failure. The failure's observations
/// follow, merged in order with the latest faults and leader changes that preceded them.
fn evidence(recording: &Recording, (sentence, mut shown): Failure) -> Vec<String> {
    shown.truncate(DIRECT_LINES_MAX);
    let last = shown.last().copied().unwrap_or(0);
    let causes = indexes(recording, |event| {
        let leads = matches!(
            event,
            Event::Node {
                state: NodeState::Leader(_),
                ..
            }
        );
        leads || matches!(event, Event::Fault { .. } | Event::Healed { .. })
    });
    let room = EVIDENCE_LINES_MAX - 1 - shown.len();
    shown.extend(
        causes
            .into_iter()
            .rev()
            .filter(|index| *index < last)
            .take(room),
    );
    shown.sort_unstable();
    let line = |index: usize| {
        let Observation { at_us, event } = &recording.observations[index];
        format!("{:>9}  {event}", seconds(*at_us))
    };
    let lines = std::iter::once(sentence).chain(shown.into_iter().map(line));
    lines.map(|line| line.replace(['\r', '\n'], " ")).collect()
}

#[cfg(test)]
mod tests;
