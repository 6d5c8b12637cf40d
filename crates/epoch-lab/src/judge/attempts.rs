//! Checks P7, both by the clients' clock and by the log's order. Also finds the sessions that a
//! higher attempt may have replaced.

use std::collections::BTreeMap;

use epoch_core::{Reason, SessionHash, TaskAttempt};

use super::Checked;
use crate::observation::{Answer, Call, Event, LoggedKind, Observation, Request};
use crate::promise::attempts::{Replacements, newest_attempt_wins};
use crate::record::{AttemptGain, AttemptSuccess};
use crate::recording::{Recording, calls};

type Sessions = BTreeMap<SessionHash, TaskAttempt>;

fn sessions(recording: &Recording) -> Sessions {
    let opened = |(_, call): (u64, &Call)| call.session.zip(call.request.attempt());
    recording.calls().filter_map(opened).collect()
}

pub(super) fn check(recording: &Recording) -> Checked {
    let sessions = sessions(recording);
    let forgets = |line: &Observation| matches!(line.event, Event::RolledBack | Event::Restored(_));
    let mut count = 0;
    let mut result = Ok(());
    for part in recording.observations.split(forgets) {
        let answers: Vec<_> = calls(part)
            .filter_map(|call| answered(call, &sessions))
            .collect();
        let log: Vec<_> = part
            .iter()
            .filter_map(|line| logged(&line.event, &sessions))
            .collect();
        count += answers.len();
        result = result
            .and(newest_attempt_wins(&answers))
            .and(newest_attempt_wins(&log));
    }
    (count, result)
}

fn answered((returned_us, call): (u64, &Call), sessions: &Sessions) -> Option<AttemptSuccess> {
    let session = call.session?;
    let attempt = sessions.get(&session)?.clone();
    let gain = match (&call.request, &call.answer) {
        (Request::Open { .. }, Answer::Ok) => AttemptGain::Session,
        (Request::Keepalive { .. }, Answer::Ok) => AttemptGain::Renewal,
        (Request::Acquire { scope, .. }, Answer::Granted { epoch, .. }) => {
            AttemptGain::Grant(scope.clone(), *epoch)
        }
        _ => return None,
    };
    Some(AttemptSuccess {
        attempt,
        session,
        gain,
        sent: call.sent_us,
        returned: returned_us,
    })
}

/// Turns a grant in the log into a record for P7, using its log index as the time.
fn logged(event: &Event, sessions: &Sessions) -> Option<AttemptSuccess> {
    let Event::Logged {
        kind: LoggedKind::Granted,
        index,
        scope,
        epoch,
        session,
        ..
    } = event
    else {
        return None;
    };
    Some(AttemptSuccess {
        attempt: sessions.get(session)?.clone(),
        session: *session,
        gain: AttemptGain::Grant(scope.clone(), *epoch),
        sent: *index,
        returned: *index,
    })
}

/// Returns the sessions that a higher attempt may have ended, each with the earliest time at which
/// that could have happened.
pub(super) fn replaceable_from_us(recording: &Recording) -> BTreeMap<SessionHash, u64> {
    let sessions = sessions(recording).into_iter();
    if !recording.is_whole() {
        // Calls are missing from the recording, and any of them may have opened a higher attempt.
        return sessions.map(|(session, _)| (session, 0)).collect();
    }
    let opens = recording
        .calls()
        .filter(|(_, call)| may_have_opened(&call.answer));
    let opens = opens.filter_map(|(_, call)| Some((call.request.attempt()?, call.sent_us)));
    let replacements = Replacements::of(opens);
    sessions
        .filter_map(|(session, attempt)| Some((session, replacements.possible_from(&attempt)?)))
        .collect()
}

/// Whether an open with this answer may have created a session. The refusals `AttemptReplaced` and
/// `SessionExpired` count too, because the session may have been created and then ended before the
/// answer was sent.
fn may_have_opened(answer: &Answer) -> bool {
    matches!(answer, Answer::Ok | Answer::Unknown { .. })
        || answer.is_refusal(Reason::AttemptReplaced)
        || answer.is_refusal(Reason::SessionExpired)
}
