//! P6: while its lease lasts, a session neither expires nor loses a grant, unless a higher attempt
//! of its task replaces it.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::{Epoch, Reason, Scope, SessionHash};

use super::life::Life;
use super::{Checked, attempts};
use crate::observation::{Answer, Request};
use crate::promise::{self, Violation, broken};
use crate::record::{KeepaliveAck, LoggedGrant, ObservedExpiry};
use crate::recording::{Recording, calls};

/// When each release or close was first sent. For a release, the key names the session and the
/// grant. For a close, it has the session and `None`. From that time on, the call explains the end
/// of the grant or session, unless it is known to have had no effect. The open of a higher attempt
/// counts as a close.
type GivenUp<'a> = BTreeMap<(SessionHash, Option<(Epoch, &'a Scope)>), u64>;

pub(super) fn check(recording: &Recording, lives: &[Life<'_>]) -> Checked {
    let mut acks = Vec::new();
    let mut refused = Vec::new();
    let replaceable = attempts::replaceable_from_us(recording);
    let mut given_up: GivenUp<'_> = replaceable
        .iter()
        .map(|(session, from_us)| ((*session, None), *from_us))
        .collect();
    for (returned_us, call) in recording.calls() {
        let Some(session) = call.session else {
            continue;
        };
        let mut give_up = |grant| {
            let first = given_up.entry((session, grant)).or_insert(call.sent_us);
            *first = call.sent_us.min(*first);
        };
        match (&call.request, &call.answer) {
            (_, Answer::Failed { .. }) => {}
            (Request::Close, _) => give_up(None),
            (Request::Release { scope, epoch }, _) => give_up(Some((*epoch, scope))),
            (&(Request::Open { ttl_ms, .. } | Request::Keepalive { ttl_ms }), Answer::Ok) => {
                acks.push(KeepaliveAck {
                    session,
                    sent_ms: call.sent_us / 1_000,
                    ttl_ms,
                });
            }
            _ => {}
        }
        if call.answer.is_refusal(Reason::SessionExpired) {
            refused.push((session, returned_us));
        }
    }
    refused.retain(|(session, at_us)| {
        given_up
            .get(&(*session, None))
            .is_none_or(|given_up_us| at_us < given_up_us)
    });
    // The log shows a close as a release, so a close never explains a logged expiry. A replacement
    // by a higher attempt does explain it.
    let logged = lives.iter().flat_map(|life| &life.expired);
    let logged = logged.map(|expiry| (expiry.grant.session, expiry.seen_us));
    let expiries = logged
        .filter(|(session, at_us)| {
            replaceable
                .get(session)
                .is_none_or(|from_us| at_us < from_us)
        })
        .chain(refused)
        .map(|(session, at_us)| ObservedExpiry {
            session,
            seen_ms: at_us.div_ceil(1_000),
        });
    let result = promise::no_early_loss(&acks, &expiries.collect::<Vec<_>>()).and_then(|()| {
        let deadlines = promise::deadlines_ms(&acks);
        let mut whole = lives.iter().filter(|life| life.is_whole);
        whole.try_for_each(|life| grants_last(life, &deadlines, &given_up))
    });
    (acks.len(), result)
}

fn grants_last(
    life: &Life<'_>,
    deadlines_ms: &BTreeMap<SessionHash, u64>,
    given_up: &GivenUp<'_>,
) -> Result<(), Violation> {
    for (grant, gone_us, sign) in ends(life) {
        let is_given_up = [None, Some((grant.epoch, &grant.scope))]
            .iter()
            .filter_map(|holding| given_up.get(&(grant.session, *holding)))
            .any(|sent_us| *sent_us <= gone_us);
        let deadline_ms = deadlines_ms.get(&grant.session).copied().unwrap_or(0);
        if !is_given_up && gone_us.div_ceil(1_000) < deadline_ms {
            let evidence = format!("{grant} ended before its release and before its lease did");
            return broken("P6 no early loss", evidence, [grant, sign]);
        }
    }
    Ok(())
}

/// Returns a tuple for each grant that is known to have ended: the grant, a time by which it had
/// ended, and the grant whose observations prove this. The last is either the same grant or its
/// successor.
fn ends<'a>(life: &'a Life<'_>) -> Vec<(&'a LoggedGrant, u64, &'a LoggedGrant)> {
    let mut ends = Vec::new();
    let mut waiters = BTreeSet::new();
    let answers = life.answers.iter().rev();
    let answers = answers.map(|answer| ((Some(answer.grant.session), answer.request_id), answer));
    let first_answers: BTreeMap<_, _> = answers.collect();
    for (returned_us, call) in calls(life.observations) {
        let Request::Acquire {
            scope,
            request_id,
            waits,
        } = &call.request
        else {
            continue;
        };
        if *waits {
            waiters.insert((call.session, scope));
        }
        // If the retry of a granted request is refused, the grant has ended.
        let refusals = [Reason::EpochSuperseded, Reason::ScopeHeld];
        if refusals
            .iter()
            .any(|reason| call.answer.is_refusal(*reason))
            && let Some(first) = first_answers.get(&(call.session, *request_id))
            && first.returned_us <= call.sent_us
        {
            ends.push((&first.grant, returned_us, &first.grant));
        }
    }
    // A grant has also ended once the next grant of its scope is seen.
    let mut seen = BTreeMap::new();
    for (grant, seen_us) in life.grants() {
        let first = seen.entry(grant).or_insert(seen_us);
        *first = seen_us.min(*first);
    }
    let answered: BTreeSet<_> = life.answers.iter().map(|answer| &answer.grant).collect();
    for (&grant, (&next, &seen_us)) in seen.keys().zip(seen.iter().skip(1)) {
        // A grant from the queue may end before its lease does: the leader releases it if the
        // waiting client never claims it.
        let is_unclaimed =
            !answered.contains(grant) && waiters.contains(&(Some(grant.session), &grant.scope));
        let is_next = (&grant.scope, grant.incarnation) == (&next.scope, next.incarnation)
            && grant.epoch < next.epoch;
        if is_next && !is_unclaimed {
            ends.push((grant, seen_us, next));
        }
    }
    ends
}
