//! Answers the questions of the drill `resource` from a recording's findings.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::mistake::Mistake;
use crate::observation::Event;
use crate::question::{Finding, Outcome, Question};
use crate::recording::Recording;

/// The answer to one question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct QuestionVerdict {
    /// The question.
    pub name: Question,
    /// `Passed` only if every check that applies has passed, and there is such a check.
    pub verdict: Outcome,
    /// The likely causes of the failures.
    pub mistakes: BTreeSet<Mistake>,
    /// The question's checks.
    pub findings: Vec<Finding>,
}

impl QuestionVerdict {
    /// Answers every question from a recording's findings.
    pub(super) fn all(recording: &Recording) -> Vec<Self> {
        let answer = |name| {
            let events = recording.observations.iter().map(|seen| &seen.event);
            let findings = events.filter_map(|event| match event {
                Event::Finding(finding) if finding.question == name => Some(finding.clone()),
                _ => None,
            });
            let findings: Vec<_> = findings.collect();
            let outcomes = findings.iter().map(|finding| finding.outcome);
            let verdict = outcomes.max().filter(|worst| *worst != Outcome::Skipped);
            Self {
                name,
                verdict: verdict.unwrap_or(Outcome::Untested),
                mistakes: findings.iter().filter_map(|found| found.mistake).collect(),
                findings,
            }
        };
        Question::ALL.map(answer).into()
    }
}
