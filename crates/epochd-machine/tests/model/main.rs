//! Explores every state of small models of how epochs are granted and guarded. With all safety
//! rules in place no promise is broken; without any one of them, one is. The shortest paths to a
//! broken promise must match `findings.md`, beside this file.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test, in which helpers fail as well"
)]

mod check;
mod cluster;
mod forgetting;
mod machine;
mod pruning;
mod restores;
mod rule;
mod sessions;

use std::fmt::{Display, Write as _};

use check::{Exploration, check};
use cluster::{ClusterBounds, ClusterModel};
use forgetting::{ForgettingFlaw, ForgettingModel};
use machine::EpochSource;
use pruning::{PruningFlaw, PruningModel};
use restores::{CertificateCache, RestoreModel};
use rule::SafetyRule;
use sessions::SessionModel;

const DOCUMENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/model/findings.md");
/// The test generates the document from this line on.
const HEADING: &str = "## What the checker finds\n";

const FEW: ClusterBounds = ClusterBounds {
    ticks: 2,
    acquires: 2,
    elections: 1,
    rollbacks: 1,
    late_appends: 0,
    late_votes: 0,
    late_answers: 0,
};
const ROLLBACKS: ClusterBounds = ClusterBounds {
    ticks: 3,
    rollbacks: 2,
    ..FEW
};
const TWO_ELECTIONS: ClusterBounds = ClusterBounds {
    elections: 2,
    ..FEW
};
const LATE_APPEND: ClusterBounds = ClusterBounds {
    late_appends: 1,
    ..FEW
};
const LATE_VOTE: ClusterBounds = ClusterBounds {
    late_votes: 1,
    ..FEW
};
const LATE_ANSWER: ClusterBounds = ClusterBounds {
    late_answers: 1,
    ..FEW
};

fn cluster(removed: Option<SafetyRule>, bounds: ClusterBounds) -> ClusterModel {
    ClusterModel {
        removed,
        bounds,
        retries: false,
        machine: EpochSource::default(),
    }
}

fn sessions(removed: Option<SafetyRule>) -> SessionModel {
    SessionModel {
        removed,
        ticks: 8,
        terms: 3,
    }
}

fn restores(removed: Option<SafetyRule>) -> RestoreModel {
    RestoreModel {
        removed,
        ticks: 4,
        acquires: 3,
        machine: EpochSource::default(),
        certificates: CertificateCache::default(),
    }
}

fn forgetting(flaw: Option<ForgettingFlaw>) -> ForgettingModel {
    ForgettingModel {
        flaw,
        ticks: 1,
        acquires: 2,
        ..ForgettingModel::default()
    }
}

/// Checks a model without `rule`. Returns the name of the promise that then breaks, and the
/// checker's result.
fn without(rule: SafetyRule) -> (&'static str, Exploration) {
    let removed = Some(rule);
    match rule {
        SafetyRule::ClockStamp
        | SafetyRule::QuietVotes
        | SafetyRule::QuietAcknowledgements
        | SafetyRule::Silence
        | SafetyRule::RowDrop => ("P1", check(cluster(removed, FEW))),
        SafetyRule::StepDown => ("P1", check(cluster(removed, LATE_APPEND))),
        SafetyRule::VoteLimit => ("P1", check(cluster(removed, LATE_VOTE))),
        SafetyRule::LeadershipStamp => ("P6", check(sessions(removed))),
        SafetyRule::Incarnation => ("P5", check(restores(removed))),
    }
}

/// Checks the models with all rules in place, and tabulates their bounds.
fn table() -> String {
    let mut table = "\
        With all rules in place, no promise is broken in any state within these bounds:\n\
        \n\
        | model | bounds | states | longest path |\n\
        | --- | --- | --- | --- |\n"
        .to_owned();
    let mut row = |name: &str, bounds: &dyn Display, checked: Exploration| {
        let Exploration {
            states,
            steps,
            story,
        } = checked;
        assert_eq!(story, None, "{name} with all rules in place: {bounds}");
        writeln!(table, "| `{name}` | {bounds} | {states} | {steps} |").unwrap();
    };
    for bounds in [
        ROLLBACKS,
        TWO_ELECTIONS,
        LATE_APPEND,
        LATE_VOTE,
        LATE_ANSWER,
    ] {
        row("cluster.rs", &bounds, check(cluster(None, bounds)));
    }
    let model = sessions(None);
    row("sessions.rs", &model.bounds(), check(model));
    let model = restores(None);
    row("restores.rs", &model.bounds(), check(model));
    let model = forgetting(None);
    row("forgetting.rs", &model.bounds(), check(model));
    row(
        "pruning.rs",
        &PruningModel::bounds(),
        check(PruningModel(None)),
    );
    table
}

fn section(title: &str, why: &str, promise: &str, checked: Exploration) -> String {
    let Some(story) = checked.story else {
        panic!("{title}: no promise is broken")
    };
    let mut section = format!("\n### {title}\n\n{why}. {promise} is broken:\n\n");
    for (number, step) in (1..).zip(story) {
        writeln!(section, "{number}. {step}").unwrap();
    }
    section
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the document is a file, which one command rewrites"
)]
fn promises_are_kept_and_without_any_one_rule_broken_as_documented() {
    let mut found = table();
    for rule in SafetyRule::ALL {
        let (promise, checked) = without(rule);
        let title = format!("Without {}", rule.name());
        found += &section(&title, rule.removed(), promise, checked);
    }
    for (flaw, name, why) in ForgettingFlaw::ALL {
        let title = format!("Forgetting with {name}");
        found += &section(&title, why, "P5", check(forgetting(Some(flaw))));
    }
    for (flaw, name, why) in PruningFlaw::ALL {
        let title = format!("Pruning with {name}");
        found += &section(&title, why, "P5", check(PruningModel(Some(flaw))));
    }
    let retries = ClusterModel {
        retries: true,
        ..cluster(None, TWO_ELECTIONS)
    };
    found += &section(
        "With all rules: what is not promised",
        "A caller that got no answer retries, and receives the result of its first attempt",
        "P1",
        check(retries),
    );

    let text = std::fs::read_to_string(DOCUMENT).unwrap();
    let (written, documented) = text.split_once(HEADING).unwrap();
    let found = format!("\n{found}");
    if std::env::var_os("EPOCH_REWRITE").is_some() {
        std::fs::write(DOCUMENT, format!("{written}{HEADING}{found}")).unwrap();
    } else {
        let mut lines = documented.lines().zip(found.lines());
        let differs = lines.find(|(documented, found)| documented != found);
        assert!(
            documented == found,
            "{DOCUMENT} differs, first at {differs:?}; EPOCH_REWRITE=1 rewrites it"
        );
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "needs an optimised build: run scripts/test long"]
    fn promises_are_kept_within_wider_bounds() {
        let late = ClusterBounds {
            ticks: 4,
            rollbacks: 2,
            ..LATE_APPEND
        };
        let long = ClusterBounds {
            ticks: 5,
            elections: 3,
            rollbacks: 3,
            ..FEW
        };
        let three_acquires = ClusterBounds {
            ticks: 3,
            acquires: 3,
            ..LATE_VOTE
        };
        let slow = ClusterBounds {
            ticks: 4,
            rollbacks: 2,
            ..LATE_ANSWER
        };
        for bounds in [late, long, three_acquires, slow] {
            let checked = check(cluster(None, bounds));
            println!("{bounds}: {} states", checked.states);
            assert_eq!(checked.story, None, "{bounds}");
        }
    }

    #[test]
    #[ignore = "needs an optimised build: run scripts/test long"]
    fn the_floor_holds_within_wider_bounds() {
        let checked = check(ForgettingModel {
            ticks: 2,
            acquires: 3,
            ..forgetting(None)
        });
        println!("{} states", checked.states);
        assert_eq!(checked.story, None);
    }
}
