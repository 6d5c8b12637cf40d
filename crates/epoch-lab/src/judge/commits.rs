//! P2: what clients and resources have seen is in the log, and stays there.

use std::collections::{BTreeMap, BTreeSet};

use super::Checked;
use super::life::{Coverage, Life};
use crate::observation::{Answer, Event, Request};
use crate::promise::{self, Suspect, Violation, broken};
use crate::recording::Recording;

const P2: &str = "P2 committed before seen";

/// Checks that every answered grant is in the log, and that no grant has disappeared while its
/// client still held it.
pub(super) fn check(life: &Life<'_>) -> Checked {
    let mut answered = life.answered();
    let mut places = life.answers.iter().map(|answer| life.coverage(answer));
    // If the watch covered none of the answers, nothing is known about the log. The verdict reports
    // that gap.
    let is_all_known = life.is_whole && !life.is_unwatched();
    answered.retain_mut(|record| {
        record.grant.request_id = None;
        let place = places.next();
        place == Some(Coverage::Watched) || place == Some(Coverage::Outside) && is_all_known
    });
    let log: Vec<_> = life.indexes.keys().cloned().collect();
    let result = promise::committed_before_seen(&answered, &log).and_then(|()| kept(life));
    (answered.len(), result)
}

fn kept(life: &Life<'_>) -> Result<(), Violation> {
    let mut grants = BTreeMap::<_, Vec<_>>::new();
    for (grant, seen_us) in life.grants() {
        let of_scope = grants.entry(&grant.scope).or_default();
        of_scope.push((seen_us, grant.incarnation, grant.epoch));
    }
    grants
        .values_mut()
        .for_each(|of_scope| of_scope.sort_unstable());
    for observation in life.observations {
        let Event::Kept {
            scope,
            epoch,
            found,
        } = &observation.event
        else {
            continue;
        };
        let grants = grants.get(scope).map_or(&[][..], Vec::as_slice);
        let earlier =
            &grants[..grants.partition_point(|(seen_us, ..)| *seen_us <= observation.at_us)];
        let why = match earlier.last() {
            _ if *found != Some(*epoch) => "was never released, and is gone",
            Some((.., last)) if last == epoch => continue,
            _ => "is held at the end, and is not the scope's last grant",
        };
        let evidence = format!("epoch {epoch} of {scope} {why}");
        return broken(P2, evidence, [Suspect::Grant(scope.clone(), *epoch)]);
    }
    Ok(())
}

/// Checks that each successful release, write or barrier names a grant that the recording has. A
/// client records a grant's answer before it uses the grant.
pub(super) fn only_granted_epochs_are_used(
    recording: &Recording,
    lives: &[Life<'_>],
) -> Result<(), Violation> {
    let mut of_sessions = BTreeSet::new();
    let mut of_incarnations = BTreeSet::new();
    for (grant, _) in lives.iter().flat_map(Life::grants) {
        of_sessions.insert((grant.epoch, &grant.scope, Some(grant.session)));
        of_incarnations.insert((grant.epoch, &grant.scope, grant.incarnation));
    }
    for observation in &recording.observations {
        let (scope, epoch, why) = match &observation.event {
            Event::Admitted {
                scope,
                incarnation,
                epoch,
                ..
            } if !of_incarnations.contains(&(*epoch, scope, *incarnation)) => {
                (scope, *epoch, "was admitted, and never granted")
            }
            Event::Call(call) if call.answer == Answer::Ok => match &call.request {
                Request::Release { scope, epoch } | Request::Write { scope, epoch }
                    if !of_sessions.contains(&(*epoch, scope, call.session)) =>
                {
                    (scope, *epoch, "was used by a session that never got it")
                }
                _ => continue,
            },
            _ => continue,
        };
        let evidence = format!("epoch {epoch} of {scope} {why}");
        return broken(P2, evidence, [Suspect::Grant(scope.clone(), epoch)]);
    }
    Ok(())
}
