//! Checks that enough happened in a complete recording for the run to pass. If nothing happened,
//! the promises would hold trivially.

use std::collections::BTreeSet;

use epoch_core::Reason;

use crate::judge::Life;
use crate::observation::{Answer, Event, Request};
use crate::recording::Recording;

/// Names something that every drill records, but that is missing from this recording.
pub(super) fn lack(recording: &Recording, lives: &[Life<'_>]) -> Option<&'static str> {
    let events = || {
        recording
            .observations
            .iter()
            .map(|observation| &observation.event)
    };
    let has = |is: fn(&Event) -> bool| events().any(is);
    let is_renewal = |event: &Event| {
        matches!(event, Event::Call(call)
            if matches!((&call.request, &call.answer), (Request::Keepalive { .. }, Answer::Ok)))
    };
    let writes =
        has(|event| matches!(event, Event::Start(start) if start.drill.starts_with("late-writer")));
    let retries =
        has(|event| matches!(event, Event::Start(start) if start.drill == "stuck-attempt"));
    let is_late_attempt = |event: &Event| matches!(event, Event::Call(call) if call.answer.is_refusal(Reason::AttemptReplaced));
    let last_fault_us = recording.faults().last().map(|(_, until)| *until);
    let last_grant_us = recording.grants().map(|(at_us, _)| at_us).max();
    [
        (
            last_grant_us.is_none(),
            "no acquire was granted, so no promise was checked",
        ),
        (
            lives.iter().any(Life::is_unwatched),
            "no grant is in a watched part of the log, so P2 is unchecked",
        ),
        (
            writes && !has(|event| matches!(event, Event::Admitted { .. })),
            "no write was admitted, so P5 is unchecked",
        ),
        (
            !has(is_renewal),
            "no keepalive was acknowledged, so P6 is unchecked",
        ),
        (
            retries && !has(is_late_attempt),
            "no late attempt was refused, so P7 is unchecked",
        ),
        (last_fault_us.is_none(), "no fault was injected"),
        (
            last_grant_us <= last_fault_us,
            "no acquire was granted after the last fault had ended",
        ),
        (
            !has(|event| matches!(event, Event::Expected { .. })),
            "the drill checked no effect of its faults",
        ),
        (
            is_unread(recording),
            "the nodes' history of grants was not read",
        ),
    ]
    .into_iter()
    .find_map(|(lacks, sentence)| lacks.then_some(sentence))
}

/// Whether the recording lacks an incarnation's history of grants without giving a reason.
/// Recordings of format 1 never contain that history.
fn is_unread(recording: &Recording) -> bool {
    let mut unread = BTreeSet::new();
    for observation in &recording.observations {
        match &observation.event {
            Event::Start(start) if start.format < 2 => return false,
            Event::HistoryUnread { .. } => unread.clear(),
            Event::Watched { incarnation, .. } => _ = unread.insert(incarnation),
            Event::HistoryRead { incarnation, .. } => _ = unread.remove(incarnation),
            _ => {}
        }
    }
    !unread.is_empty()
}
