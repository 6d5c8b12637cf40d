//! This file tests the audit of logs that a majority has signed, but that may still break one of the
//! cluster's rules.

use super::*;
use crate::audit::rules::{Inherited, Rules};

/// Checks that the audit of `leaves` fails. It must fail if the leaves form one archive, and also if
/// they are split into two archives at any point.
#[track_caller]
fn breaks(leaves: &[Leaf<'static>], why: &str) {
    let log = [&[begun(None)], leaves].concat();
    for cut in 1..=log.len() {
        fails(&[&archive(&log[..cut], 0), &archive(&log, cut)], why);
    }
}

fn holderless(time_ms: u64, count: u32) -> Leaf<'static> {
    let mut grant = grant("s", time_ms, count);
    grant.holder = "".into();
    ended(time_ms, &grant)
}

#[test]
fn a_valid_log_passes_from_any_first_entry() {
    let old = &grant("s", 0, 1);
    let a = &grant("s", 5, 1);
    let twin = &grant("t", 5, 1);
    let ahead = &grant("s", 6, 5_000);
    let log = [
        begun(None),
        ended(5, old),
        granted(5, a),
        granted(5, twin),
        ended(5, a),
        holderless(5, 2),
        granted(6, ahead),
        ended(7, twin),
        ended(7, ahead),
        holderless(7, 5_000),
    ];
    for first in 0..=log.len() {
        verify(&[&archive(&log, first)]).unwrap();
    }
}

#[test]
fn an_epoch_that_does_not_rise_fails_even_after_its_scope_is_forgotten() {
    for count in [2, 1_024, 1_025, 5_000] {
        let a = &grant("s", 5, count);
        for (at, next) in [5, 6, 99].into_iter().flat_map(|at| [(at, count), (at, 1)]) {
            let again = granted(at, &grant("s", 5, next));
            breaks(&[granted(5, a), ended(5, a), again.clone()], "not rise");
            breaks(
                &[holderless(5, 1), holderless(5, count), again.clone()],
                "not rise",
            );
            breaks(&[ended(5, a), again], "not rise");
        }
    }
}

#[test]
fn two_holders_fail_even_if_one_was_granted_before_the_archive() {
    let a = &grant("s", 0, 1);
    let b = &grant("s", 6, 1);
    breaks(
        &[granted(6, b), granted(7, &grant("s", 7, 1))],
        "two holders",
    );
    breaks(&[granted(6, b), holderless(7, 1)], "two holders");
    breaks(&[granted(6, b), ended(7, b), ended(99, a)], "two holders");
}

#[test]
fn an_end_must_match_a_held_grant() {
    let a = &grant("s", 5, 1);
    let mut other = grant("s", 5, 1);
    other.holder = "other".into();
    breaks(&[granted(5, a), ended(6, &other)], "does not match");
    breaks(&[granted(5, a), ended(7, &grant("t", 6, 1))], "not held");
    breaks(&[ended(6, a), ended(99, a)], "not held");
}

#[test]
fn a_log_begins_once_and_its_time_never_goes_back() {
    let a = &grant("s", 5, 1);
    breaks(&[granted(5, a), ended(4, a)], "goes back");
    breaks(&[begun(None)], "begun");
    fails(&[&archive(&[granted(5, a)], 0)], "begun");
}

#[test]
fn ended_scopes_take_no_memory() {
    let mut rules = Rules::default();
    let inherited = &mut Inherited::new();
    for at in 1..1_000 {
        let grant = &grant(&at.to_string(), at, 1);
        rules.check(2 * at, &granted(at, grant), inherited).unwrap();
        rules
            .check(2 * at + 1, &ended(at, grant), inherited)
            .unwrap();
        assert_eq!(rules.remembered() + inherited.len(), 2);
    }
}
