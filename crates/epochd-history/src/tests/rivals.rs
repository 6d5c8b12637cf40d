//! This file tests how the audit compares holders in the logs from before and after a restore.

use super::*;

/// A list of grants. Each is given as its scope, its start and its end.
type Tenures<'a> = &'a [(&'a str, u64, Option<u64>)];

const RESTORED_MS: u64 = 10;

fn extended(mut log: Leaves, tenures: Tenures<'_>) -> Leaves {
    for &(scope, start_ms, end_ms) in tenures {
        let grant = grant(scope, start_ms, 1);
        log.push(granted(start_ms, &grant));
        log.extend(end_ms.map(|end_ms| ended(end_ms, &grant)));
    }
    log
}

fn restore_of(backup: &[Leaf<'_>]) -> Leaves {
    let edge = appended(backup).0;
    let backup = BackupEnd {
        origin: Signers::of(1).origin,
        size: edge.size(),
        root: edge.root().to_string(),
        time_ms: 1,
    };
    vec![Leaf::Begun {
        time_ms: RESTORED_MS,
        backup: Some(backup),
    }]
}

fn restored(incarnation: u8, tenures: Tenures<'_>) -> String {
    Signers::of(incarnation).archive(&extended(restore_of(&[begun(None)]), tenures), 0)
}

#[test]
fn two_logs_fail_exactly_if_both_held_one_scope_at_once() {
    let cases: [(Tenures<'_>, Tenures<'_>, bool); 10] = [
        (&[("s", 5, None)], &[("s", 20, None)], false),
        (&[("s", 5, Some(20))], &[("s", 20, None)], false),
        (&[("t", 15, None)], &[("s", 20, None)], false),
        (
            &[("s", 5, Some(20)), ("s", 30, None)],
            &[("s", 20, Some(30))],
            false,
        ),
        (&[("s", 5, Some(21))], &[("s", 20, None)], true),
        (&[("s", 29, None)], &[("s", 20, Some(30))], true),
        (&[("s", 15, None)], &[("s", 20, None)], true),
        (&[("s", 25, None)], &[("s", 20, None)], true),
        (
            &[("s", 5, None), ("t", 25, None)],
            &[("s", 20, Some(21))],
            true,
        ),
        (
            &[("s", 22, Some(23)), ("s", 40, None)],
            &[("s", 20, Some(30))],
            true,
        ),
    ];
    for (old, new, has_rivals) in cases {
        let log = extended(vec![begun(None)], old);
        let archives = [
            &*archive(&log[..2], 0),
            &archive(&log, 2),
            &restored(2, new),
        ];
        match has_rivals {
            true => fails(&archives, "two holders at once of \"s\""),
            false => assert_eq!(verify(&archives).err(), None, "{old:?} {new:?}"),
        }
    }
}

#[test]
fn two_holders_are_stated_only_if_the_old_log_reaches_past_the_new_grant() {
    let new = restored(2, &[("s", 20, None)]);
    for (last_ms, verdict) in [(19, "cannot rule out two"), (21, "show two")] {
        let old = extended(vec![begun(None)], &[("s", 5, None), ("t", last_ms, None)]);
        fails(&[&archive(&old, 0), &new], verdict);
    }
}

#[test]
fn a_log_is_compared_with_every_earlier_one() {
    let held: Tenures<'_> = &[("s", 20, None)];
    for (first, second) in [(held, &[][..]), (&[], held)] {
        let first = archive(&extended(vec![begun(None)], first), 0);
        fails(
            &[&first, &restored(2, second), &restored(3, held)],
            "two holders",
        );
    }
}

#[test]
fn a_backups_grant_is_no_rival_of_itself_but_of_a_new_one() {
    let old = extended(vec![begun(None)], &[("s", 5, Some(25))]);
    let mut new = restore_of(&old[..2]);
    new.push(Leaf::Ended(end(
        RESTORED_MS,
        &grant("s", 5, 1),
        Cause::Restore,
    )));
    // From leaf 2 on, the archive has only that grant's end.
    for old in [archive(&old, 0), archive(&old, 2)] {
        let logs = verify(&[&old, &Signers::of(2).archive(&new, 0)]).unwrap();
        assert!(logs[0].outlived_restore());
        let granting = extended(new.clone(), &[("s", 20, None)]);
        fails(
            &[&old, &Signers::of(2).archive(&granting, 0)],
            "two holders",
        );
    }
}
