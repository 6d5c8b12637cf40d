//! Findings about the room for remembered tasks.

use super::finding::finding;
use crate::v1::{Finding, StatusResponse, TaskUsage};

const SHORTEN: &str =
    "find out why so many jobs are retried, or lower `--task-retention` on every node";

pub(super) fn findings(status: &StatusResponse) -> impl Iterator<Item = Finding> {
    let of_owners = status.tasks_near_limit.iter().map(of_owner);
    of_cluster(status).into_iter().chain(of_owners)
}

fn of_cluster(status: &StatusResponse) -> Option<Finding> {
    let percent = status.tasks_percent.filter(|percent| *percent >= 90)?;
    Some(finding(
        "tasks_near_limit",
        format!(
            "retried tasks take {percent} % of their limit; at the limit the first retry of a \
             further task is refused"
        ),
        SHORTEN,
    ))
}

fn of_owner(usage: &TaskUsage) -> Finding {
    let raise = "raise `--tasks` with `epochctl permission limits`";
    let (who, more_room) = match (usage.of.as_str(), &usage.principal) {
        (_, Some(principal)) => (format!("{principal} has"), raise),
        ("principal", None) => ("another principal has".to_owned(), raise),
        _ => (
            "callers without a credential have".to_owned(),
            "give the workers a principal, whose limit can be set",
        ),
    };
    finding(
        "tasks_near_limit",
        format!(
            "{who} {} of at most {} retried tasks; at the limit the first retry of a further task \
             is refused",
            usage.tasks, usage.tasks_max
        ),
        format!("{SHORTEN}; or {more_room}"),
    )
}
