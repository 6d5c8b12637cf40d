//! Tests of the commands with which a leader raises a low format before it serves.

use super::machine::{TestMachine, principal, verbs};
use crate::commands::{GrantPermission, RaiseFormat};
use crate::{Command, Format, Outcome, Permission, Prefix};

fn permit(by: Option<&str>, who: &str, names: &str) -> Command {
    let permission = Permission {
        principal: principal(who),
        prefix: Prefix::default(),
        verbs: verbs(names),
    };
    let by = by.map(principal);
    GrantPermission { by, permission }.into()
}

/// Returns a machine at `format`, without a history.
fn at(format: u8) -> TestMachine {
    let mut machine = TestMachine::new();
    for to in (2..=format).map(Format) {
        machine.one(RaiseFormat { by: None, to }.into());
    }
    machine
}

#[test]
fn one_batch_takes_an_open_or_closed_cluster_from_any_format_to_the_lowest_served() {
    let done = Outcome::Done { changed: true };
    for format in 1..=Format::NEWEST.0 {
        for is_closed in [false, true] {
            let mut machine = at(format);
            if is_closed {
                // The principal that sorts first is no operator.
                assert_eq!(machine.one(permit(None, "ops", "operate")), done);
                assert_eq!(machine.one(permit(Some("ops"), "bot", "read")), done);
            }
            let commands = machine.state.commands_to_reach(Format::LOWEST_SERVED);
            let outcomes = machine.apply(commands);
            assert!(outcomes.iter().all(|one| *one == done), "{outcomes:?}");

            let state = &machine.state;
            assert_eq!(state.format(), Format(format).max(Format::LOWEST_SERVED));
            assert!(state.history().is_some());
            assert_eq!(state.commands_to_reach(Format::LOWEST_SERVED), []);
        }
    }
}
