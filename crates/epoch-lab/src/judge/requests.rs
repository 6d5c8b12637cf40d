//! Checks P3: all answers to one request agree, and each grant in the log was caused by a separate
//! request.

use std::collections::BTreeMap;

use epoch_core::Reason;

use super::Checked;
use super::life::Life;
use crate::observation::{Answer, Call, Request};
use crate::promise::{self, Violation, broken};
use crate::recording::calls;

const P3: &str = "P3 exactly one";
/// The shortest time that a client waits for a silent node before it tries another node.
const SECOND_TRY_AFTER_US: u64 = 400_000;

/// All calls with one request id.
struct Asked {
    sent_us: u64,
    is_answered: bool,
    may_be_granted: bool,
}

pub(super) fn check(life: &Life<'_>, faults: &[(u64, u64)]) -> Checked {
    let is_acquire = |(_, call): &(u64, &Call)| matches!(call.request, Request::Acquire { .. });
    let result = promise::exactly_one(&life.answered()).and_then(|()| explained(life, faults));
    (calls(life.observations).filter(is_acquire).count(), result)
}

/// Whether a call may have caused a grant, although the client did not receive one.
fn may_be_granted(returned_us: u64, call: &Call, faults: &[(u64, u64)]) -> bool {
    match &call.answer {
        // A refusal does not use up the request id, so an earlier try that arrives late can still
        // be granted.
        Answer::Refused { reason } if reason == Reason::ScopeHeld.as_str() => {
            let begun = faults.partition_point(|(from, _)| *from <= returned_us);
            let fault = faults[..begun].last();
            fault.is_some_and(|(_, until)| call.sent_us <= *until)
                || returned_us.saturating_sub(call.sent_us) >= SECOND_TRY_AFTER_US
        }
        // An earlier try may have been granted, and that grant may have ended before the last try
        // was refused.
        Answer::Refused { .. } | Answer::Unknown { .. } => true,
        Answer::Ok | Answer::Granted { .. } | Answer::Failed { .. } => false,
    }
}

/// Checks that each grant in the log has a request that could have caused it. This detects a grant
/// that nobody requested. It also detects a request that was granted twice, even if the second
/// answer was lost.
fn explained(life: &Life<'_>, faults: &[(u64, u64)]) -> Result<(), Violation> {
    let mut requests = BTreeMap::new();
    for (returned_us, call) in calls(life.observations) {
        if let Request::Acquire {
            scope, request_id, ..
        } = &call.request
        {
            let key = (call.session, scope, *request_id);
            let asked = requests.entry(key).or_insert(Asked {
                sent_us: call.sent_us,
                is_answered: false,
                may_be_granted: false,
            });
            asked.sent_us = asked.sent_us.min(call.sent_us);
            asked.is_answered |= matches!(call.answer, Answer::Granted { .. });
            asked.may_be_granted |= may_be_granted(returned_us, call, faults);
        }
    }
    // For each session and scope: when the requests that can explain a grant were sent.
    let mut unanswered = BTreeMap::<_, Vec<_>>::new();
    for (&(session, scope, _), asked) in &requests {
        if asked.may_be_granted && !asked.is_answered {
            let times = unanswered.entry((session, scope)).or_default();
            times.push(asked.sent_us);
        }
    }
    for times in unanswered.values_mut() {
        times.sort_unstable_by(|a, b| b.cmp(a));
    }
    let answers = life
        .answers
        .iter()
        .map(|answer| (&answer.grant, answer.request_id));
    let answers: BTreeMap<_, _> = answers.collect();
    for logged in &life.log {
        let grant = &logged.grant;
        let session = Some(grant.session);
        let scope = &grant.scope;
        let sent_us = match answers.get(grant) {
            Some(id) => requests
                .get(&(session, scope, *id))
                .map(|request| request.sent_us),
            None if life.is_whole => unanswered.get_mut(&(session, scope)).and_then(Vec::pop),
            None => continue,
        };
        let why = match sent_us {
            Some(sent_us) if sent_us <= logged.seen_us => continue,
            Some(_) => "before a request for it was sent",
            None => "and no request id is left for it",
        };
        return broken(P3, format!("the log has {grant}, {why}"), [grant]);
    }
    Ok(())
}
