//! A verifier's answers over time, and the courses that they may take.

use std::fmt;

pub(super) const ACCEPTED: &str = "accepted";

/// How each verifier's answers for a group must have developed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Course {
    /// No certificate was refused.
    Accepted,
    /// After the first refusal, no certificate was accepted. The last refusal is this one.
    Dropped(&'static str),
    /// After the first acceptance, no certificate was refused.
    Adopted,
}

/// One verifier's answers for one group, in order, each with the number of its repetitions.
#[derive(Debug, Default)]
pub(super) struct Answers(Vec<(String, u64)>);

impl Answers {
    pub(super) fn push(&mut self, answer: String) {
        match self.0.last_mut() {
            Some((last, count)) if *last == answer => *count += 1,
            _ => self.0.push((answer, 1)),
        }
    }

    pub(super) fn last(&self) -> Option<&str> {
        self.0.last().map(|(answer, _)| answer.as_str())
    }

    pub(super) fn follow(&self, course: Course) -> bool {
        let runs = self.0.iter().enumerate();
        let accepted = runs.filter(|(_, (answer, _))| answer == ACCEPTED);
        let accepted: Vec<_> = accepted.map(|(index, _)| index).collect();
        match course {
            Course::Accepted => accepted == [0] && self.0.len() == 1,
            Course::Dropped(refusal) => accepted == [0] && self.last() == Some(refusal),
            Course::Adopted => accepted.len() == 1 && self.last() == Some(ACCEPTED),
        }
    }
}

impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let runs = self.0.iter();
        let runs: Vec<_> = runs
            .map(|(answer, count)| format!("{count} {answer:?}"))
            .collect();
        f.write_str(&runs.join(", then "))
    }
}

#[test]
fn a_relapse_or_another_reason_follows_no_course() {
    let courses_of = |lines: &str| {
        let mut answers = Answers::default();
        lines
            .split(' ')
            .for_each(|line| answers.push(line.to_owned()));
        [Course::Accepted, Course::Dropped("void"), Course::Adopted]
            .map(|course| answers.follow(course))
    };
    assert_eq!(courses_of("accepted accepted"), [true, false, true]);
    assert_eq!(courses_of("accepted invalid void"), [false, true, false]);
    assert_eq!(courses_of("invalid accepted"), [false, false, true]);
    for wrong in [
        "accepted void accepted",
        "accepted void accepted void",
        "accepted invalid",
        "void",
    ] {
        assert_eq!(courses_of(wrong), [false; 3], "{wrong}");
    }
}
