//! Derives the latest changes of holder from grant events.

use epoch_core::{AttemptNumber, Scope};
use epochd_history::Cause;
use epochd_machine::GrantEventKind::{Expired, Granted, Released, Revoked, Transferred};
use epochd_node::events::watch::WatchEvent;

use crate::ui::text;

/// One change of a scope's holder. The scope may have had no holder before the change, or have none
/// after it.
#[derive(Debug)]
pub(crate) struct Handover {
    pub(crate) age: String,
    pub(crate) scope: Scope,
    /// How the previous grant ended. The value is `granted` if this change ended no grant.
    pub(crate) cause: &'static str,
    pub(crate) replaced_by: Option<AttemptNumber>,
    pub(crate) from: Option<String>,
    pub(crate) to: Option<String>,
    /// Whether this is the scope's latest change, and the scope is in its lock delay now.
    pub(crate) is_delayed: bool,
}

/// Builds handovers from events. A grant is joined with the end of the scope's previous grant only
/// if one log entry made both, because a handover has one time. `events` and the result are both
/// ordered newest first.
pub(crate) fn of(
    events: &[WatchEvent],
    is_delayed: impl Fn(&Scope) -> bool,
    now_ms: u64,
) -> Vec<Handover> {
    let holder = |event: &WatchEvent| {
        event
            .who
            .as_deref()
            .map(|(holder, _)| text::name(holder.as_str()))
    };
    let cause = |event: &WatchEvent| event.cause.map_or(event.kind.as_str(), Cause::as_str);
    let is_end = |event: &WatchEvent| matches!(event.kind, Released | Expired | Revoked);
    let mut unpaired: Vec<&WatchEvent> = events.iter().rev().collect();
    let mut handovers: Vec<Handover> = Vec::new();
    while let Some(event) = unpaired.pop() {
        let mut earlier = unpaired.iter().copied().enumerate();
        let previous = earlier.rfind(|(_, other)| other.scope == event.scope);
        let mut replaced_by = event.replaced_by;
        let (cause, from, to) = match (event.kind, previous) {
            (Granted, _) if event.ended.is_some() => ("reissued", None, holder(event)),
            (Granted, Some((at, end))) if end.cursor.index == event.cursor.index && is_end(end) => {
                unpaired.remove(at);
                replaced_by = end.replaced_by;
                (cause(end), holder(end), holder(event))
            }
            (Granted, _) => (cause(event), None, holder(event)),
            (Transferred, previous) => {
                let from = previous.and_then(|(_, grant)| holder(grant));
                (cause(event), from, holder(event))
            }
            (Released | Expired | Revoked, _) => (cause(event), holder(event), None),
        };
        let is_latest = handovers.iter().all(|later| later.scope != event.scope);
        handovers.push(Handover {
            age: text::age(event.time_ms, now_ms),
            scope: event.scope.clone(),
            cause,
            replaced_by,
            from,
            to,
            is_delayed: is_latest && is_delayed(&event.scope),
        });
    }
    handovers
}

#[cfg(test)]
mod tests {
    use epoch_core::{Holder, OpenId};
    use epochd_machine::SessionKey;
    use epochd_node::grant_event;

    use super::*;

    #[test]
    fn a_grant_is_joined_only_with_an_end_in_its_own_scope_and_log_entry() {
        let index = 1;
        let offset = 1;
        let open_id = OpenId(uuid::Uuid::from_u128(7));
        let session = SessionKey { index, offset }.with(open_id);
        let newest_first = [
            (9, "b", Granted, "v"),
            (4, "a", Expired, "z"),
            (3, "a", Transferred, "z"),
            (2, "a", Granted, "y"),
            (2, "b", Revoked, "w"),
            (2, "a", Expired, "x"),
            (1, "a", Granted, "x"),
        ];
        let events = newest_first.map(|(second, scope, kind, holder)| {
            let event = epochd_machine::GrantEvent {
                kind,
                who: Some((Holder::parse(holder).unwrap(), session)),
                time_ms: second * 1_000,
                ..grant_event(scope, second, 1)
            };
            WatchEvent::new(event, None)
        });
        let rows = of(&events, |scope| scope.as_str() == "a", 9_000);
        let rows = rows.into_iter().map(|row| {
            let [from, to] = [row.from, row.to].map(Option::unwrap_or_default);
            let delay = if row.is_delayed { "delay" } else { "" };
            format!("{} {} {} {from}>{to}{delay}", row.age, row.scope, row.cause)
        });
        let expected = [
            "0s b granted >v",
            "5s a expired z>delay",
            "6s a transferred y>z",
            "7s a expired x>y",
            "7s b revoked w>",
            "8s a granted >x",
        ];
        assert_eq!(rows.into_iter().collect::<Vec<_>>(), expected);
    }
}
