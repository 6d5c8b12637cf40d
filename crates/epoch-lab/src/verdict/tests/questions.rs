//! Recordings of the drill `resource`.

use super::*;

const NAMES: [&str; 5] = ["late-write", "origin", "one-step", "rightful", "restore"];

fn judged(findings: &[(&str, &str)], has_end: bool) -> Verdict {
    let start = event(0, "start", json!({"format": 4, "drill": "resource"}));
    let finding = |(question, outcome): &(&str, &str)| {
        let fields = json!({"question": question, "what": "it works", "outcome": outcome});
        event(1, "finding", fields)
    };
    let end = has_end.then(|| event(2, "end", json!({})));
    let lines = [start].into_iter().chain(findings.iter().map(finding));
    let lines: Vec<_> = lines.chain(end).map(|line| line.to_string()).collect();
    verdict(&lines.join("\n"))
}

#[test]
fn a_resource_passes_only_if_no_question_but_the_restore_is_open() {
    let passed = NAMES.map(|name| (name, "passed"));
    assert!(judged(&passed, true).passed);
    for (index, name) in NAMES.into_iter().enumerate() {
        let mut findings = passed.to_vec();
        findings.push((name, "untested"));
        assert_eq!(judged(&findings, true).passed, name != "one-step");
        findings.remove(index);
        assert_eq!(judged(&findings, true).passed, name == "restore");
        findings.pop();
        assert!(!judged(&findings, true).passed, "{name}");
        findings.extend([(name, "failed"), (name, "passed")]);
        assert!(!judged(&findings, true).passed, "{name}");
    }
}

#[test]
fn an_interrupted_drill_is_incomplete_unless_a_question_has_failed() {
    let passed = NAMES.map(|name| (name, "passed"));
    assert_eq!(judged(&passed, false).outcome(), "INCOMPLETE");
    assert_eq!(judged(&[("origin", "failed")], false).outcome(), "FAILED");
}
