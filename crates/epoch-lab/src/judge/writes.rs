//! Checks P5 (no late write) in two ways: on the resource's rows, and on the guard's answers.

use std::collections::BTreeMap;

use super::Checked;
use super::life::Life;
use crate::observation::{Answer, Event, Request};
use crate::promise::{self, Suspect, Violation, broken};
use crate::record::{AdmissionKind, AdmittedWrite};
use crate::recording::Recording;

const P5: &str = "P5 no late write";

pub(super) fn check(recording: &Recording, lives: &[Life<'_>]) -> Checked {
    let mut resources = BTreeMap::<_, Vec<_>>::new();
    let mut admitted = Vec::new();
    for observation in &recording.observations {
        if let Event::Admitted {
            ref resource,
            kind,
            ref scope,
            incarnation,
            epoch,
        } = observation.event
        {
            let write = AdmittedWrite {
                scope: scope.clone(),
                incarnation,
                epoch,
                kind,
            };
            resources.entry(resource).or_default().push(write.clone());
            admitted.push((observation.at_us, write));
        }
    }
    let count = admitted.len();
    let result = resources
        .values()
        .try_for_each(|writes| promise::no_late_write(writes))
        .and_then(|()| acknowledged_in_order(recording, lives, admitted))
        .and_then(|()| rows_match_answers(recording));
    (count, result)
}

/// Checks that a write never succeeds if it was sent after a higher epoch had been admitted. This
/// relies on a drill using only one resource for each scope.
fn acknowledged_in_order(
    recording: &Recording,
    lives: &[Life<'_>],
    mut admitted: Vec<(u64, AdmittedWrite)>,
) -> Result<(), Violation> {
    let grants = lives.iter().flat_map(|life| &life.answers);
    let grants = grants.map(|record| &record.grant);
    let grants = grants.map(|grant| {
        (
            (grant.epoch, &grant.scope, Some(grant.session)),
            grant.incarnation,
        )
    });
    let incarnations: BTreeMap<_, _> = grants.collect();
    let mut sent = Vec::new();
    for (returned_us, call) in recording.calls() {
        if let (Request::Write { scope, epoch }, Answer::Ok) = (&call.request, &call.answer)
            && let Some(&incarnation) = incarnations.get(&(*epoch, scope, call.session))
        {
            let write = AdmittedWrite {
                scope: scope.clone(),
                incarnation,
                epoch: *epoch,
                kind: AdmissionKind::Write,
            };
            sent.push((call.sent_us, write.clone()));
            admitted.push((returned_us, write));
        }
    }
    sent.sort_by_key(|(at_us, _)| *at_us);
    admitted.sort_by_key(|(at_us, _)| *at_us);
    let mut admitted = admitted.iter().peekable();
    let mut fences = BTreeMap::new();
    for (sent_us, write) in sent {
        while let Some((_, earlier)) = admitted.next_if(|(at_us, _)| *at_us < sent_us) {
            let fence = fences.entry(&earlier.scope).or_insert(earlier);
            if (earlier.incarnation, earlier.epoch) > (fence.incarnation, fence.epoch) {
                *fence = earlier;
            }
        }
        if let Some(&fence) = fences.get(&write.scope) {
            promise::no_late_write(&[fence.clone(), write])?;
        }
    }
    Ok(())
}

/// Checks that a resource has a row for each acknowledged write, and none for a refused write. A
/// write with an unknown outcome may have a row or not.
fn rows_match_answers(recording: &Recording) -> Result<(), Violation> {
    if !recording.is_whole() {
        return Ok(());
    }
    // For each grant, count its rows, its acknowledged writes, and its writes with an unknown
    // outcome.
    let mut counts = BTreeMap::<_, [usize; 3]>::new();
    for observation in &recording.observations {
        let (key, column) = match &observation.event {
            Event::Admitted {
                kind: AdmissionKind::Write,
                scope,
                epoch,
                ..
            } => ((scope, *epoch), 0),
            Event::Call(call) => match (&call.request, &call.answer) {
                (Request::Write { scope, epoch }, Answer::Ok) => ((scope, *epoch), 1),
                (Request::Write { scope, epoch }, Answer::Unknown { .. }) => ((scope, *epoch), 2),
                _ => continue,
            },
            _ => continue,
        };
        counts.entry(key).or_default()[column] += 1;
    }
    for ((scope, epoch), [rows, acknowledged, unknown]) in counts {
        if !(acknowledged..=acknowledged + unknown).contains(&rows) {
            let evidence = format!(
                "at epoch {epoch} of {scope}, the guard acknowledged {acknowledged} writes, and \
                 {rows} took effect"
            );
            return broken(P5, evidence, [Suspect::Grant(scope.clone(), epoch)]);
        }
    }
    Ok(())
}
