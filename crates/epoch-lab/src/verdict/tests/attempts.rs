//! These tests cover P7 (the newest attempt wins). They also check that P6 (no early loss) lets a
//! higher attempt end a session. Session 2 is attempt 2 of the task `t`.

use super::*;

fn of(number: u8, line: Value) -> Value {
    with(line, json!({"session": session(number)}))
}

fn open(at_ms: u64, task: &str, attempt: u64) -> Value {
    let request = json!({"call": "open", "ttl_ms": 1_000, "task": task, "attempt": attempt});
    call(at_ms, request)
}

fn renewed(at_ms: u64) -> Value {
    call(at_ms, json!({"call": "keepalive", "ttl_ms": 1_000}))
}

fn broken_after_attempt_2(more: &[Value]) -> Vec<&'static str> {
    broken(&[&[of(2, open(60, "t", 2))], more].concat())
}

#[test]
fn a_lower_attempt_may_succeed_only_until_a_higher_ones_open_has_returned() {
    for success in [
        of(4, open(80, "t", 1)),
        of(2, renewed(80)),
        of(2, granted(80, 1, 300, 30)),
    ] {
        let after = |higher| broken_after_attempt_2(&[of(3, higher), success.clone()]);
        assert_eq!(after(open(70, "t", 3)), ["P7"], "{success}");
    }
    for success in [of(4, open(80, "t", 2)), of(2, renewed(80))] {
        for harmless in [open(79, "t", 3), open(70, "t", 2), open(70, "other", 3)] {
            let lines = [of(3, harmless), success.clone()];
            assert_eq!(broken_after_attempt_2(&lines), [""; 0], "{lines:?}");
        }
    }
}

#[test]
fn the_log_shows_a_wait_that_was_granted_after_its_replacement() {
    for (index, found) in [(13, &[][..]), (15, &["P7"])] {
        let wait = json!({"scope": "b", "sent_us": 61_000, "waits": true});
        let lines = [
            of(3, open(70, "t", 3)),
            of(3, granted(72, 1, 300, 14)),
            of(3, logged(73, "granted", 300, 14)),
            of(2, with(granted(80, 1, 400, index), wait)),
            of(
                2,
                with(logged(81, "granted", 400, index), json!({"scope": "b"})),
            ),
        ];
        assert_eq!(broken_after_attempt_2(&lines), found);
    }
}

#[test]
fn a_rollback_may_forget_the_highest_attempt() {
    let mut lines = vec![of(3, open(52, "t", 3))];
    lines.extend(after_a_rollback(2, 300));
    lines.push(of(2, open(70, "t", 2)));
    assert_eq!(broken(&lines), [""; 0]);
}

#[test]
fn only_a_higher_attempt_of_the_same_task_excuses_an_early_end() {
    let denied = json!({"outcome": "refused", "reason": "PERMISSION_DENIED"});
    let next_holder = granted(80, 3, 400, 31);
    for end in [
        of(2, expired(80)),
        of(2, logged(80, "expired", 300, 31)),
        next_holder,
    ] {
        for (other, found) in [
            (open(70, "t", 3), &[][..]),
            (with(open(90, "t", 9), json!({"sent_us": 70_000})), &[]),
            (open(90, "t", 3), &["P6"]),
            (open(70, "t", 2), &["P6"]),
            (open(70, "other", 3), &["P6"]),
            (with(open(70, "t", 3), denied.clone()), &["P6"]),
        ] {
            let lines = [of(2, granted(62, 1, 300, 30)), of(3, other), end.clone()];
            assert_eq!(broken_after_attempt_2(&lines), found, "{lines:?}");
        }
    }
}

#[test]
fn a_recording_that_is_cut_before_the_higher_open_returns_is_only_incomplete() {
    let whole = text(&[of(2, open(60, "t", 2)), of(2, expired(80))]);
    let (cut, _end) = whole.trim_end().rsplit_once('\n').unwrap();
    assert!(verdict(cut).incomplete);
}

#[test]
fn a_task_without_its_attempt_is_refused() {
    let half = text(&[with(open(60, "t", 2), json!({"attempt": null}))]);
    let error = Recording::read(half.as_bytes()).unwrap_err();
    assert!(error.to_string().contains("needs both"), "{error}");
}
