//! The request ids by which the cluster recognises a retried acquire.
//!
//! Invariant: an id stands for one acquire with the same scopes and options, and is used again only
//! while that acquire's outcome is unknown. With a new id, the retry of an acquire that did succeed
//! would be refused instead of returning its grant.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use epoch_core::Scope;

use crate::session_state::grant::GrantOptions;
use crate::sync::lock;

/// How many acquires of unknown outcome are remembered. The cluster keeps at least this many
/// request ids for a session.
const PENDING_MAX: usize = 1_024;

/// The first id of a new session.
pub(super) const FIRST_REQUEST_ID: u64 = 1;

/// The parameters that identify an acquire, for which one request id stands. The wait time is not
/// among them, because it shrinks with every try.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AcquireKey {
    /// Empty for an acquire of any one of a set.
    pub(super) scopes: Vec<Scope>,
    /// The digest of that set.
    pub(super) any_of: Option<[u8; 32]>,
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

/// Holds a session's next unused request id, and the first request id of each acquire whose outcome
/// is unknown.
#[derive(Debug)]
pub(super) struct RequestIds {
    next: AtomicU64,
    /// The request ids of acquires with unknown outcome. A key has several ids if it was acquired
    /// several times concurrently.
    pending: Mutex<BTreeSet<(AcquireKey, u64)>>,
}

impl RequestIds {
    /// A new session numbers its requests from 1. A resumed session starts at the current time in
    /// microseconds, which is above any id that earlier processes used.
    pub(super) fn new(resumed: bool) -> Self {
        let now_us = u64::try_from(epoch_os::clock::wall().as_micros()).unwrap_or(1);
        let first = if resumed { now_us } else { 0 };
        Self {
            next: AtomicU64::new(first.max(FIRST_REQUEST_ID)),
            pending: Mutex::default(),
        }
    }

    /// Returns the first request id for an acquire. If an identical acquire has an unknown outcome,
    /// this reuses the oldest such id. Otherwise it reserves consecutive new ids, one for each
    /// scope.
    pub(super) fn take(&self, key: &AcquireKey) -> u64 {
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

    /// Keeps the first request id of an acquire whose outcome is unknown, so that the next
    /// identical acquire reuses it.
    pub(super) fn put_back(&self, key: &AcquireKey, first: u64) {
        let mut pending = lock(&self.pending);
        if pending.len() < PENDING_MAX {
            pending.insert((key.clone(), first));
        }
    }
}
