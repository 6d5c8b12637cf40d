//! This file tests histories that break no promise, but that `drill check` must still not pass.

use serde_json::json;

use super::sample::Kind;

#[rustfmt::skip]
pub(super) const KINDS: &[Kind] = &[
    ("expected", "every acquire is refused", |s, edit, _| {
        let refusal = json!({"outcome": "refused", "reason": "SCOPE_HELD"});
        let named: Vec<_> = (0..s.lines.len()).filter(|at| s.lines[*at]["epoch"].is_u64()).collect();
        let (answers, others): (Vec<_>, Vec<_>) =
            named.iter().partition(|at| s.lines[**at]["call"] == "acquire");
        edit.remove(&others);
        edit.set(&answers, &refusal)
    }),
    ("expected", "the log is never watched", |s, edit, _| {
        edit.remove(&s.find(&json!({"event": "logged"})));
        edit.remove(&s.find(&json!({"event": "watched"})))
    }),
    ("expected", "a rollback is made up, and nothing was watched before it", |s, edit, random| {
        let (after, first) = (s.grant(random)?.logged, s.find(&json!({"event": "watched"}))[0]);
        (after < first).then_some(())?;
        edit.copy(s.lines.len() - 1, after, &json!({"event": "rolled_back"}))
    }),
    ("expected", "no fault is injected", |s, edit, _| {
        edit.remove(&s.find(&json!({"event": "fault"})))
    }),
    ("expected", "the last fault never ends", |s, edit, _| {
        let last = *s.find(&json!({"event": "fault"})).last()?;
        let mut healed = s.find(&json!({"event": "healed"}));
        healed.retain(|at| *at > last);
        edit.remove(&healed)
    }),
    ("expected", "grants never resume", |s, edit, _| {
        let last = *s.find(&json!({"event": "healed"})).last()?;
        let later = s.grants.iter().filter(|it| it.answers.iter().any(|at| *at > last));
        edit.remove(&later.flat_map(|it| it.all.clone()).collect::<Vec<_>>())
    }),
    ("expected", "no session is renewed", |s, edit, _| {
        edit.remove(&s.find(&json!({"call": "keepalive"})))
    }),
    ("expected", "the late writer's drill writes nothing", |s, edit, _| {
        s.name.contains("late-writer").then_some(())?;
        edit.remove(&s.find(&json!({"call": "write"})));
        edit.remove(&s.find(&json!({"event": "admitted"})))
    }),
    ("expected", "nothing is expected", |s, edit, _| {
        edit.remove(&s.find(&json!({"event": "expected"})))
    }),
    ("expected", "an expectation is not met", |s, edit, random| {
        edit.set(&[s.any(&json!({"event": "expected"}), random)?], &json!({"instead": ""}))
    }),
    ("calls", "no release is answered", |s, edit, _| {
        edit.set(&s.find(&json!({"call": "release"})), &json!({"outcome": "unknown", "error": "x"}))
    }),
];
