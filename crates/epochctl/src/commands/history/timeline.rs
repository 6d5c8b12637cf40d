//! Formats grants and refusals as one table, oldest first.

use epoch_proto::v1::HistoryGrant;

use super::refusals::RecordedRefusal;
use crate::output::{aligned, joined, or_dash};
use crate::times;

/// Formats the table. The text is empty if there are no grants and no refusals.
pub(super) fn text<'a>(
    grants: impl Iterator<Item = &'a HistoryGrant>,
    refusals: &[RecordedRefusal],
    with_scopes: bool,
) -> String {
    let mut rows = Vec::new();
    let mut add = |ms, scope: &str, epoch, holder: &Option<String>, event: &str, detail| {
        let time = times::local(ms);
        let epoch = or_dash(&epoch);
        let holder = or_dash(holder);
        rows.push((
            ms,
            [time, scope.into(), epoch, holder, event.into(), detail],
        ));
    };
    for grant in grants {
        let scope = &grant.scope;
        let epoch = Some(grant.epoch);
        let holder = &grant.holder;
        if holder.is_some() {
            add(
                grant.start_ms,
                scope,
                epoch,
                holder,
                "granted",
                beginning(grant),
            );
        }
        if let Some(end_ms) = grant.end_ms {
            add(
                end_ms,
                scope,
                epoch,
                holder,
                &or_dash(&grant.cause),
                ending(grant),
            );
        }
    }
    for refusal in refusals {
        let detail = format!(
            "{}: {} at {}",
            refusal.reason, refusal.operation, refusal.source
        );
        add(
            refusal.at_ms,
            &refusal.scope,
            refusal.epoch,
            &refusal.holder,
            "refused",
            detail,
        );
    }
    if rows.is_empty() {
        return String::new();
    }
    // The sort is stable, so that within a millisecond a grant ends before the next one begins.
    rows.sort_by_key(|(ms, _)| *ms);
    let header = ["TIME", "SCOPE", "EPOCH", "HOLDER", "EVENT", "DETAIL"].map(str::to_owned);
    let rows = std::iter::once(header).chain(rows.into_iter().map(|(_, cells)| cells));
    aligned(rows.map(|[time, scope, rest @ ..]| {
        std::iter::once(time)
            .chain(with_scopes.then_some(scope))
            .chain(rest)
    }))
}

fn beginning(grant: &HistoryGrant) -> String {
    let parts = [
        grant.end_ms.is_none().then(|| "still held".to_owned()),
        grant
            .principal
            .as_ref()
            .map(|principal| format!("principal {principal}")),
        grant
            .metadata
            .as_ref()
            .map(|metadata| format!("metadata {metadata}")),
    ];
    joined(parts.iter().flatten(), ", ")
}

/// Describes how long an ended grant lasted, and why it ended.
pub(crate) fn ending(grant: &HistoryGrant) -> String {
    let by = grant.revoked_by.as_ref();
    let by = by
        .map(|principal| format!(", by {principal}"))
        .unwrap_or_default();
    let replaced = grant
        .replaced_by
        .map(|number| format!(": replaced by attempt {number}"));
    let why = match grant.cause.as_deref().unwrap_or_default() {
        _ if grant.holder.is_none() => return format!("an epoch for barriers only{by}"),
        "restore" => return "held in the restored backup; it may have ended earlier".to_owned(),
        "ttl" => ": no keepalive arrived in time",
        "stall_limit" => ": alive, but without progress",
        "closed" => ": its session was closed",
        "unclaimed" => ": the waiter never came back",
        _ => replaced.as_ref().unwrap_or(&by),
    };
    match grant.end_ms.unwrap_or(0).saturating_sub(grant.start_ms) {
        ms @ ..1_000 => format!("after {ms}ms{why}"),
        ms => format!("after {}{why}", times::seconds(ms / 1_000)),
    }
}
