//! A finding: its stable kind, what is wrong, and what an operator should do.

use crate::v1::Finding;

pub(super) fn finding(
    kind: &str,
    problem: impl Into<String>,
    action: impl Into<String>,
) -> Finding {
    Finding {
        kind: kind.to_owned(),
        problem: problem.into(),
        action: action.into(),
    }
}
