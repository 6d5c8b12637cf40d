//! Runs the scripts in `tests/scenarios` and compares their output.

mod identity;
mod language;
mod queries;
mod script;
mod text;
mod trust;

use std::collections::BTreeSet;

use crate::{CommandError, Outcome};
pub(super) use script::Scenario;

/// The scripts must use at least this many kinds of command.
const COMMAND_KINDS: usize = 30;

/// The names of all variants. A variant that is missing from the list does not compile.
macro_rules! variant_names {
    ($type:ident: $($variant:ident)*) => {{
        let _exhaustive = |value: $type| match value {
            $($type::$variant { .. })|* => (),
        };
        BTreeSet::from([$(stringify!($variant).to_owned()),*])
    }};
}

fn all_refusals() -> BTreeSet<String> {
    variant_names! { CommandError:
        AttemptReplaced ReplacementLimit TaskRunning TaskSessionLimit
        AlreadyHeld AlreadyWaiting BundleInvalid BundleLimit ClockPoisoned ClockUntrusted
        EpochExhausted EpochUnknown FirstOperator FormatNotNext GrantLimit IntentReused KeyLimit
        KeyUnknown LastKey LastOperator LimitsLimit LockDelayed NodeLimit NodeUnknown NotTheHolder
        OfferInvalid OfferLimit OpenIdReused PermissionDenied PermissionLimit PrincipalGrantLimit
        PrincipalRecordLimit PrincipalTaskLimit
        PrincipalSessionLimit PrincipalWaitLimit QueueFull RecordLimit RequestIdReused
        RequestIdTooOld RequestIdsOver RevisionMismatch ScopeHeld SessionExpired SessionLimit
        StatementInvalid StatementOlder Superseded TargetExpired TargetIsSelf TokenLimit
        TokenReused WaitCancelled WaitExpired WaitLimit RuleLimit RuleOverlap WriteOvertaken
        SessionShared StepLimit StepOver StepRetried AllHeld SetRoom SetsOfScopeLimit
    }
}

fn variant_name(value: &impl std::fmt::Debug) -> String {
    let debug = format!("{value:?}");
    debug.chars().take_while(|c| c.is_alphanumeric()).collect()
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the scripts are files")]
fn scripts_have_their_expected_output_and_cover_every_command_and_refusal() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/scenarios");
    let paths = std::fs::read_dir(folder).unwrap();
    let paths = paths.map(|file| file.unwrap().path());
    let mut commands = BTreeSet::new();
    let mut refusals = BTreeSet::new();
    let mut differences = Vec::new();
    for path in paths.filter(|path| path.extension().is_some_and(|end| end == "txt")) {
        let name = path.display();
        let expected = std::fs::read_to_string(&path).unwrap();
        let mut scenario = Scenario::new();
        let actual = scenario.run(&expected);
        let actual = actual.unwrap_or_else(|why| panic!("{name}: {why}"));
        if std::env::var_os("EPOCH_REWRITE").is_some() {
            std::fs::write(&path, actual).unwrap();
        } else if actual != expected {
            let mut lines = (1..).zip(expected.split('\n').zip(actual.split('\n')));
            let first = lines.find(|(_, (expected, actual))| expected != actual);
            differences.push(format!("{name}: (line, (expected, actual)) is {first:?}"));
        }
        for (command, outcome) in scenario.results {
            commands.insert(variant_name(&command));
            if let Outcome::Refused(refusal) | Outcome::RefusedMany { refusal, .. } = outcome {
                refusals.insert(variant_name(&refusal));
            }
        }
    }
    let differences = differences.join("\n");
    assert!(
        differences.is_empty(),
        "{differences}\nEPOCH_REWRITE=1 writes the actual output"
    );
    assert_eq!(refusals, all_refusals());
    assert!(commands.len() >= COMMAND_KINDS, "only {commands:?}");
}

#[test]
fn a_scripts_output_is_replaced_and_its_typos_are_errors() {
    let script = "at 5\nrevoke a\n  nonsense\n\n# Over.\n";
    let expected = "at 5\nrevoke a\n  revoked: a 5+1 at 1.0\n  * 1.1 revoked: a 5+1\n\n# Over.\n";
    for script in [script, expected] {
        assert_eq!(Scenario::new().run(script).unwrap(), expected);
    }
    for wrong in ["opne a", "close nobody", "open a tll=1s", "acquire a"] {
        assert!(Scenario::new().run(wrong).is_err(), "{wrong}");
    }
}
