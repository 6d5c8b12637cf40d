//! These tests compare the nodes' history of grants with the correct run that the parent module
//! defines.

use super::*;

const RESTORED: &str = "019b5a00-0000-7000-8000-000000000002";

fn listed(epoch: u64, index: u64, cause: &str) -> Value {
    let grant = json!({
        "nodes": [1, 2, 3], "scope": "a", "epoch": epoch, "holder": "drill", "metadata": session(1),
        "position": granted(1, 1, epoch, index)["position"],
        "cause": Some(cause).filter(|cause| *cause != "held"),
    });
    event(1_900, "listed", grant)
}

fn read(incarnation: &str) -> Value {
    let fields = json!({"incarnation": incarnation, "nodes": [1, 2, 3], "holder": "drill"});
    event(1_900, "history_read", fields)
}

/// Returns the first line of evidence from the check "history of grants", or an empty text if the
/// check passed.
fn sentence(lines: &[Value]) -> String {
    let check = verdict(&text(lines)).checks.pop().unwrap();
    assert_eq!(check.name, "history of grants");
    check.evidence.into_iter().next().unwrap_or_default()
}

/// Calls [`sentence`] with the lines `more`, followed by the listing of the correct run's two
/// grants.
fn sentence_with(more: &[Value]) -> String {
    let good = [
        listed(100, 11, "released"),
        listed(200, 12, "released"),
        read(INCARNATION),
    ];
    sentence(&[more, &good].concat())
}

#[test]
fn a_grant_that_is_missing_doubled_changed_or_invented_fails() {
    let answer = granted(60, 3, 300, 30);
    let right = listed(300, 30, "held");
    let changed = |fields| vec![with(right.clone(), fields)];
    let mut moved = right.clone();
    moved["position"]["offset"] = json!(1);
    assert_eq!(sentence_with(&[answer.clone(), right.clone()]), "");
    for (lines, why) in [
        (vec![], "is missing"),
        (vec![right.clone(); 2], "once and alike"),
        (changed(json!({"nodes": [1, 3]})), "once and alike"),
        (changed(json!({"holder": "other"})), "another holder"),
        (changed(json!({"metadata": session(2)})), "another holder"),
        (changed(json!({"epoch": 301})), "no acquire explains it"),
        (vec![moved], "another position"),
    ] {
        let found = sentence_with(&[vec![answer.clone()], lines].concat());
        assert!(found.contains(why), "{why}: {found}");
    }
}

#[test]
fn only_a_cause_that_could_have_come_first_passes() {
    let close = |at_ms| call(at_ms, json!({"call": "close"}));
    let release = |outcome| {
        with(
            used(70, "release", 300),
            json!({"outcome": outcome, "error": ""}),
        )
    };
    for (calls, allowed) in [
        (vec![], "held ttl"),
        (vec![release("ok"), close(80)], "released"),
        (vec![release("failed"), close(80)], "closed"),
        (vec![release("unknown"), close(80)], "released closed"),
        (vec![close(1_100)], "closed ttl"),
        (vec![close(1_100), logged(1_101, "expired", 300, 41)], "ttl"),
    ] {
        let passes = |cause: &&str| {
            let grant = [granted(60, 3, 300, 30), listed(300, 30, cause)];
            sentence_with(&[&grant[..], &calls].concat()).is_empty()
        };
        let causes = "held released closed ttl stall_limit unclaimed restore revoked".split(' ');
        assert_eq!(causes.filter(passes).collect::<Vec<_>>().join(" "), allowed);
    }
}

#[test]
fn an_unknown_outcome_explains_one_listed_grant_in_a_gap_of_the_watch() {
    for (indexes, passes) in [(&[30][..], true), (&[30, 31], false), (&[15], false)] {
        let grants = indexes
            .iter()
            .map(|index| listed(300 + index, *index, "ttl"));
        let lines: Vec<_> = grants.chain([unknown(60, 3)]).collect();
        assert_eq!(sentence_with(&lines).is_empty(), passes, "{indexes:?}");
    }
}

#[test]
fn a_rollback_forgets_exactly_what_followed_the_copy() {
    let [copied, rolled_back] = ["copied", "rolled_back"].map(|name| event(60, name, json!({})));
    let mut lines = vec![copied, granted(60, 3, 300, 30), rolled_back];
    assert_eq!(sentence_with(&lines), "");
    lines.push(listed(300, 30, "held"));
    assert!(sentence_with(&lines).contains("no acquire explains it"));
}

#[test]
fn a_restore_ends_exactly_the_grants_that_the_backup_held() {
    let backup =
        json!({"incarnation": INCARNATION, "index": 30, "sent_us": 70_000, "returned_us": 80_000});
    let before = [
        granted(60, 3, 300, 30),
        used(90, "release", 300),
        granted(95, 4, 400, 32),
        event(99, "restored", backup),
    ];
    for (ended, passes) in [
        (&[(300, 30)][..], true),
        (&[], false),
        (&[(300, 30), (200, 12)], false),
        (&[(300, 30), (400, 32)], false),
    ] {
        let lines = ended
            .iter()
            .map(|grant| listed(grant.0, grant.1, "restore"));
        let lines = [before.to_vec(), lines.collect(), vec![read(RESTORED)]];
        assert_eq!(sentence(&lines.concat()).is_empty(), passes, "{ended:?}");
    }
}

#[test]
fn from_format_2_on_a_drill_reads_the_history_or_says_why_not() {
    let passes =
        |more: &[Value]| verdict(&text(more).replace("\"format\":1", "\"format\":2")).passed;
    assert!(!passes(&[]) && !passes(&[read(RESTORED)]));
    assert!(passes(&[event(
        60,
        "history_unread",
        json!({"why": "pruned"})
    )]));
}

#[test]
fn a_grant_is_listed_as_replaced_only_after_a_higher_attempt() {
    let open = |attempt: u8, of: u8| {
        let request = json!({"call": "open", "ttl_ms": 1_000, "task": "t", "attempt": attempt});
        call(55, with(request, json!({"session": session(of)})))
    };
    for (other, is_allowed) in [(1, false), (2, true)] {
        let lines = [
            open(1, 1),
            granted(55, 3, 300, 30),
            open(other, 2),
            listed(300, 30, "replaced"),
        ];
        assert_eq!(sentence_with(&lines).is_empty(), is_allowed);
    }
}
