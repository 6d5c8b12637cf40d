//! Derives the latest changes of holder from grant events.

use epoch_core::{AttemptNumber, Scope};
use epochd_history::Cause;
use epochd_machine::GrantEventKind::{Expired, Granted, Released, Revoked, Transferred};
use epochd_node::events::watch::WatchEvent;

use crate::text;

/// One change of a scope's holder. The scope may also have been free before the change, or be free
/// after it.
#[derive(Debug)]
pub(crate) struct Handover {
    pub(crate) age: String,
    pub(crate) scope: Scope,
    /// How the previous grant ended. The value is `granted` if no previous grant is known.
    pub(crate) cause: &'static str,
    pub(crate) replaced_by: Option<AttemptNumber>,
    pub(crate) from: Option<String>,
    pub(crate) to: Option<String>,
}

/// Builds handovers by pairing each grant with the end of the scope's previous grant. `events` and
/// the result are both ordered newest first.
pub(crate) fn of(events: &[WatchEvent], now_ms: u64) -> Vec<Handover> {
    let holder = |event: &WatchEvent| {
        event
            .who
            .as_deref()
            .map(|(holder, _)| text::name(holder.as_str()))
    };
    let cause = |event: &WatchEvent| event.cause.map_or(event.kind.as_str(), Cause::as_str);
    let mut older: Vec<&WatchEvent> = events.iter().rev().collect();
    let mut handovers = Vec::new();
    while let Some(event) = older.pop() {
        let mut earlier = older.iter().copied().enumerate();
        let previous = earlier.rfind(|(_, other)| other.scope == event.scope);
        let mut replaced_by = event.replaced_by;
        let (cause, from, to) = match (event.kind, previous) {
            (Granted, _) if event.ended.is_some() => ("reissued", None, holder(event)),
            (Granted, Some((at, end))) if matches!(end.kind, Released | Expired | Revoked) => {
                older.remove(at);
                replaced_by = end.replaced_by;
                (cause(end), holder(end), holder(event))
            }
            (Granted | Transferred, previous) => {
                let from = previous.and_then(|(_, grant)| holder(grant));
                (cause(event), from, holder(event))
            }
            (Released | Expired | Revoked, _) => (cause(event), holder(event), None),
        };
        handovers.push(Handover {
            age: text::age(event.time_ms, now_ms),
            scope: event.scope.clone(),
            cause,
            replaced_by,
            from,
            to,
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
    fn a_grant_is_joined_with_the_end_before_it_in_its_own_scope() {
        let index = 1;
        let offset = 1;
        let open_id = OpenId(uuid::Uuid::from_u128(7));
        let session = SessionKey { index, offset }.with(open_id);
        let newest_first = [
            ("a", Released, "z"),
            ("a", Transferred, "z"),
            ("a", Granted, "y"),
            ("b", Revoked, "w"),
            ("a", Expired, "x"),
            ("a", Granted, "x"),
        ];
        let events = newest_first.map(|(scope, kind, holder)| {
            let event = epochd_machine::GrantEvent {
                kind,
                who: Some((Holder::parse(holder).unwrap(), session)),
                ..grant_event(scope, 1, 1)
            };
            WatchEvent::new(event, None)
        });
        let rows = of(&events, 0).into_iter().map(|row| {
            let [from, to] = [row.from, row.to].map(Option::unwrap_or_default);
            format!("{} {} {from}>{to}", row.scope, row.cause)
        });
        let expected = [
            "a released z>",
            "a transferred y>z",
            "a expired x>y",
            "b revoked w>",
            "a granted >x",
        ];
        assert_eq!(rows.into_iter().collect::<Vec<_>>(), expected);
    }
}
