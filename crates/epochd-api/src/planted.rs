//! The API's planted bugs: see [`epoch_lab::planted`]. Only test builds have this module.

use std::cmp::Ordering;

use epoch_core::{AttemptNumber, Principal, RequestId, ScopeSet, SessionId};
use epoch_lab::planted::Bug;
use epochd_machine::commands::{Acquire, OpenAndAcquire};
use epochd_machine::{AttemptTerms, RequestStatus, TaskKey, Wanted};
use epochd_node::Node;

/// Plants `Bug::RetryReissues`: the retry of a granted acquire gets a new epoch.
pub(crate) fn retry(mut acquire: Acquire, node: &Node) -> Acquire {
    let Acquire {
        wanted,
        session,
        request_id,
        terms,
        ..
    } = &acquire;
    let state = node.state.read();
    if let Some(wanted) = state.resolve(wanted)
        && let Ok(RequestStatus::Granted(_)) = state.request(&wanted, session, *request_id, terms)
        && let Ok(unused) = RequestId::new(request_id.get() + 1_000_000)
    {
        acquire.request_id = unused;
        acquire.reissue = true;
    }
    acquire
}

/// Plants `Bug::RetryTakesAnotherScope`: the retry of a granted acquire of a set counts as new.
pub(crate) fn retry_of_set(acquire: Acquire, node: &Node) -> Acquire {
    match acquire.wanted.one() {
        Some(_) => acquire,
        None => retry(acquire, node),
    }
}

/// Plants `Bug::SetPassedOver`: a set of three or more scopes joins the queue without its last one.
pub(crate) fn shorten(wanted: Wanted, session: &SessionId, id: RequestId, node: &Node) -> Wanted {
    let state = node.state.read();
    if let Some(queued) = state.wait(session.into(), id) {
        return queued;
    }
    match wanted.scopes() {
        [kept @ .., _] if kept.len() > 1 && state.is_taken(&wanted) => {
            ScopeSet::new(kept.to_vec()).map_or(wanted, Wanted::Any)
        }
        _ => wanted,
    }
}

/// Plants `Bug::LateOpenAcquires`: a delayed Open looks as if it had just been sent.
pub(crate) fn sent_now(mut both: OpenAndAcquire, node: &Node) -> OpenAndAcquire {
    both.first_sent_ms = node.known_ms().unwrap_or(both.first_sent_ms);
    both
}

/// Plants the bugs in a task's attempts. Each bug proposes a wrong attempt number, while the reply
/// repeats the caller's number.
pub(crate) fn renumber(
    attempt: AttemptTerms,
    principal: Option<&Principal>,
    node: &Node,
) -> AttemptTerms {
    let task = TaskKey::new(principal, &attempt.task);
    let Some(highest) = node.state.read().highest_attempt(&task) else {
        return attempt;
    };
    let number = match attempt.number.cmp(&highest) {
        Ordering::Less if Bug::LateAttemptAccepted.is_planted() => highest,
        Ordering::Greater if Bug::StuckAttemptStays.is_planted() => highest,
        Ordering::Equal if Bug::EqualAttemptReplaces.is_planted() => {
            AttemptNumber::new(highest.get() + 1).unwrap_or(highest)
        }
        _ => attempt.number,
    };
    AttemptTerms { number, ..attempt }
}
