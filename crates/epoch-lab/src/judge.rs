//! Turns a recording into records, and checks P1 to P7 on them.
//!
//! Lines that contradict each other break a promise in any recording. A missing line breaks a
//! promise only in a [whole](Recording::is_whole) recording. The reason is that a call is recorded
//! when it returns, so an interrupted recording can have a call's effect in the log without the
//! call.

mod attempts;
mod commits;
mod leases;
mod life;
pub(crate) mod listings;
mod positions;
mod requests;
mod writes;

use std::collections::BTreeSet;

pub(crate) use self::life::Life;
use crate::observation::Event;
use crate::promise::{self, Violation};
use crate::record::AnsweredGrant;
use crate::recording::Recording;

/// What a recording shows about one promise.
pub(crate) struct Judged {
    pub(crate) name: &'static str,
    /// How many records the promise was checked on.
    pub(crate) checked: usize,
    /// What kind of record `checked` counts.
    pub(crate) unit: &'static str,
    pub(crate) result: Result<(), Violation>,
}

/// How many records were checked, and the result.
type Checked = (usize, Result<(), Violation>);

impl Recording {
    /// Checks P1 to P7, as far as the observations allow.
    ///
    /// # Errors
    /// The first broken promise.
    pub fn check(&self) -> Result<(), Violation> {
        let judged = promises(self, &lives(self));
        judged.into_iter().try_for_each(|promise| promise.result)
    }
}

/// Splits a recording at its rollbacks.
pub(crate) fn lives(recording: &Recording) -> Vec<Life<'_>> {
    let is_whole = recording.is_whole();
    let parts = recording
        .observations
        .split(|observation| observation.event == Event::RolledBack);
    parts
        .map(|observations| Life::of(observations, is_whole))
        .collect()
}

pub(crate) fn promises(recording: &Recording, lives: &[Life<'_>]) -> [Judged; 7] {
    let in_each_life = |check: &dyn Fn(&Life<'_>) -> Checked| {
        let add = |(sum, first): Checked, (count, next): Checked| (sum + count, first.and(next));
        lives.iter().map(check).fold((0, Ok(())), add)
    };
    let and = |(count, first): Checked, next| (count, first.and(next));
    let faults = recording.faults();
    [
        ("P1 unique and rising", "grants", unique_and_rising(lives)),
        (
            "P2 committed before seen",
            "grants",
            and(
                in_each_life(&commits::check),
                commits::only_granted_epochs_are_used(recording, lives),
            ),
        ),
        (
            "P3 exactly one",
            "acquires",
            in_each_life(&|life| requests::check(life, &faults)),
        ),
        (
            "P4 provenance",
            "certificates",
            in_each_life(&positions::check),
        ),
        (
            "P5 no late write",
            "writes and barriers",
            writes::check(recording, lives),
        ),
        (
            "P6 no early loss",
            "renewals",
            leases::check(recording, lives),
        ),
        (
            promise::attempts::P7,
            "calls of attempts",
            attempts::check(recording),
        ),
    ]
    .map(|(name, unit, (checked, result))| Judged {
        name,
        checked,
        unit,
        result,
    })
}

/// Checks P1 among the answers, within the log, and between the answers and the log.
fn unique_and_rising(lives: &[Life<'_>]) -> Checked {
    let mut records: Vec<_> = lives.iter().flat_map(Life::answered).collect();
    let count = records.len();
    let answered = lives.iter().flat_map(|life| &life.answers);
    let answered: BTreeSet<_> = answered.map(|answer| &answer.grant).collect();
    // A grant that only the log shows was made at some time before the watch saw it.
    let logged = lives
        .iter()
        .flat_map(|life| life.log.iter().chain(&life.expired));
    let unanswered = logged.filter(|logged| !answered.contains(&logged.grant));
    records.extend(unanswered.map(|logged| AnsweredGrant {
        grant: logged.grant.clone(),
        sent: 0,
        returned: logged.seen_us,
    }));
    let log = lives
        .iter()
        .flat_map(|life| &life.log)
        .map(|logged| &logged.grant);
    let result = promise::unique_and_rising(&records).and_then(|()| promise::log_rises(log));
    (count, result)
}
