//! Decides what happens to an acquire's request ids when the acquire ends, or when its future is
//! dropped.
//!
//! Invariant: a dropped wait is cancelled. Otherwise the session could be granted a scope that
//! nobody here waits for, and block the queue.

use epoch_core::Reason;
use epoch_proto::v1;

use super::handle::Session;
use super::request_id::AcquireKey;
use crate::error::Error;
use crate::sync::spawn_cleanup;

/// The request ids of an acquire in flight.
///
/// If its outcome stays unknown or its future is dropped, the next identical acquire reuses them. A
/// dropped wait is the exception: it is cancelled, and its id is retired.
#[derive(Debug)]
pub(super) struct RequestIdGuard<'a> {
    session: &'a Session,
    key: &'a AcquireKey,
    /// The request id for the first scope. The other scopes have the following ids.
    pub(super) first: u64,
    on_drop: RequestIdFate,
}

#[derive(Debug)]
enum RequestIdFate {
    Retire,
    Reuse,
    CancelWait,
}

impl<'a> RequestIdGuard<'a> {
    pub(super) fn take(session: &'a Session, key: &'a AcquireKey, is_wait: bool) -> Self {
        Self {
            session,
            key,
            first: session.request_ids().take(key),
            on_drop: match is_wait {
                true => RequestIdFate::CancelWait,
                false => RequestIdFate::Reuse,
            },
        }
    }

    /// Records the acquire's result, and passes it on.
    pub(super) fn settle<T>(mut self, result: Result<T, Error>) -> Result<T, Error> {
        // If the wait has expired or was cancelled, do not reuse its request id, even if an earlier
        // try got no answer. That id cannot start another wait.
        let wait_ended = [Reason::WaitExpired, Reason::WaitCancelled].map(Some);
        let is_spent = |error: &Error| {
            // The same holds if the wait was granted, and that grant has ended.
            let is_wait = matches!(self.on_drop, RequestIdFate::CancelWait);
            wait_ended.contains(&error.reason())
                || (is_wait && error.reason() == Some(Reason::EpochSuperseded))
        };
        self.on_drop = match &result {
            Err(error) if error.outcome_unknown() && !is_spent(error) => RequestIdFate::Reuse,
            Ok(_) | Err(_) => RequestIdFate::Retire,
        };
        result
    }
}

impl Drop for RequestIdGuard<'_> {
    fn drop(&mut self) {
        match self.on_drop {
            RequestIdFate::Reuse => self.session.request_ids().put_back(self.key, self.first),
            // Cancel the wait only if the session is alive, because a lost session has no waits.
            RequestIdFate::CancelWait if self.session.loss().is_none() => {
                let request = v1::CancelWaitRequest {
                    scope: self.key.scope_names().concat(),
                    session_id: self.session.id().to_string(),
                    request_id: self.first,
                };
                let client = self.session.client().clone();
                let cancel = async move { client.give_up_wait(request).await };
                spawn_cleanup(
                    "a wait was not cancelled; it ends soon after its connection",
                    cancel,
                );
            }
            RequestIdFate::CancelWait | RequestIdFate::Retire => {}
        }
    }
}
