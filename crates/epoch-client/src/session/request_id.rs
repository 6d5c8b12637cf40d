//! The request ids by which the cluster recognises a retried acquire.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use epoch_core::{Reason, Scope};
use epoch_proto::v1;

use super::Session;
use super::grant::GrantOptions;
use crate::error::Error;
use crate::sync::{lock, spawn_cleanup};

/// How many acquires of unknown outcome are remembered. The cluster keeps at least this many
/// request ids for a session.
const PENDING_MAX: usize = 1_024;

/// Exactly what one request id stands for. The wait is not part of it, because it shrinks with
/// every attempt.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AcquireKey {
    pub(super) scopes: Vec<Scope>,
    pub(super) many: bool,
    pub(super) options: GrantOptions,
    pub(super) reissue: bool,
}

impl AcquireKey {
    pub(super) fn scope_names(&self) -> Vec<String> {
        let names = self.scopes.iter().map(|scope| scope.as_str().to_owned());
        names.collect()
    }
}

/// A session's next unused request id, and the first ids of its acquires of unknown outcome.
#[derive(Debug)]
pub(super) struct RequestIds {
    next: AtomicU64,
    /// A key has several entries if it was acquired several times concurrently.
    pending: Mutex<BTreeSet<(AcquireKey, u64)>>,
}

impl RequestIds {
    /// A new session counts from 1. A resumed one counts from the time in microseconds, which is
    /// above any id that earlier processes used.
    pub(super) fn new(resumed: bool) -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        let now_us = u64::try_from(since.unwrap_or_default().as_micros()).unwrap_or(1);
        Self {
            next: AtomicU64::new(if resumed { now_us.max(1) } else { 1 }),
            pending: Mutex::default(),
        }
    }

    /// The oldest pending id of `key`, or else the first of a run of new ids, one for each scope.
    fn take(&self, key: &AcquireKey) -> u64 {
        let mut pending = lock(&self.pending);
        let oldest = pending.range((key.clone(), 0)..).next();
        if let Some(found) = oldest.filter(|(of, _)| of == key).cloned() {
            pending.remove(&found);
            return found.1;
        }
        let count = u64::try_from(key.scopes.len()).unwrap_or(u64::MAX).max(1);
        // No session lives long enough to use 2^53 ids.
        self.next.fetch_add(count, Ordering::Relaxed)
    }
}

/// The request ids of an acquire in flight.
///
/// If its outcome stays unknown or its future is dropped, the next identical acquire reuses them. A
/// dropped wait is the exception: it is cancelled, and its id is retired.
#[derive(Debug)]
pub(super) struct RequestIdGuard<'a> {
    session: &'a Session,
    key: &'a AcquireKey,
    /// The id of the first scope. Those of the others follow it.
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
            first: session.handle.request_ids.take(key),
            on_drop: match is_wait {
                true => RequestIdFate::CancelWait,
                false => RequestIdFate::Reuse,
            },
        }
    }

    /// Records the acquire's result, and passes it on.
    pub(super) fn settle<T>(mut self, result: Result<T, Error>) -> Result<T, Error> {
        // A finished wait is final even after a lost answer: its id cannot start another wait.
        let wait_ended = [Some(Reason::WaitExpired), Some(Reason::WaitCancelled)];
        self.on_drop = match &result {
            Err(error) if error.outcome_unknown() && !wait_ended.contains(&error.reason()) => {
                RequestIdFate::Reuse
            }
            Ok(_) | Err(_) => RequestIdFate::Retire,
        };
        result
    }
}

impl Drop for RequestIdGuard<'_> {
    fn drop(&mut self) {
        match self.on_drop {
            RequestIdFate::Reuse => {
                let mut pending = lock(&self.session.handle.request_ids.pending);
                if pending.len() < PENDING_MAX {
                    pending.insert((self.key.clone(), self.first));
                }
            }
            // A lost session has no waits.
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
