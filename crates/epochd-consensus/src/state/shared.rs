//! The lock around the replicated state.
//!
//! Invariant: the state and its log position change together, under one lock. So a reader or a
//! snapshot never sees half an entry, or a state under the wrong index. A panic ends the process,
//! so it leaves no half-applied entry to read.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use epoch_core::NodeId;
use epochd_machine::{Changes, Leadership, State};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::state::apply::Replicated;
use crate::types::{AppliedMeta, LogId, Member};

/// The state, written only by the apply loop. Readers take a short lock and never copy it.
#[derive(Debug, Clone)]
pub struct SharedState(Arc<RwLock<Replicated>>);

/// A copy of the state at one index, for the state cache or a snapshot.
#[derive(Debug)]
pub(crate) struct FrozenState {
    pub(crate) state: State,
    pub(crate) applied: AppliedMeta,
    /// The rows that changed after the index `since`.
    pub(crate) changes: Changes,
    pub(crate) since: Option<u64>,
}

impl SharedState {
    pub(crate) fn new(mut state: State, applied: AppliedMeta) -> Self {
        state.track_changes();
        Self(Arc::new(RwLock::new(Replicated::new(state, applied))))
    }

    /// Locks the state for reading. Never hold the guard across an await, or read again on the same
    /// thread: an apply that queues in between would deadlock with the second read.
    pub fn read(&self) -> StateRead<'_> {
        #[cfg(debug_assertions)]
        let _once = ReadGuardCheck::begin();
        let replicated = self.0.read();
        StateRead {
            replicated,
            #[cfg(debug_assertions)]
            _once,
        }
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Replicated> {
        self.0.write()
    }

    /// How far the log is applied.
    pub(crate) fn applied(&self) -> AppliedMeta {
        self.read().replicated.applied.clone()
    }

    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.read().replicated.applied.last_log_id
    }

    /// Replaces the state with a snapshot's, and returns the old one. `announce` is called with the
    /// new state before any reader can see it.
    pub(crate) fn install(
        &self,
        mut state: State,
        applied: AppliedMeta,
        announce: impl FnOnce(&State),
    ) -> State {
        state.track_changes();
        let mut replicated = self.write();
        announce(&state);
        std::mem::replace(&mut *replicated, Replicated::new(state, applied)).state
    }

    /// Returns a cheap copy of the state, together with the changes since the last call or the last
    /// installed snapshot.
    pub(crate) fn freeze(&self) -> FrozenState {
        let mut replicated = self.write();
        let now = replicated.applied.index();
        FrozenState {
            changes: replicated.state.take_changes(),
            since: std::mem::replace(&mut replicated.changes_since, now),
            state: replicated.state.clone(),
            applied: replicated.applied.clone(),
        }
    }
}

/// See [`SharedState::read`].
#[derive(Debug)]
pub struct StateRead<'a> {
    replicated: RwLockReadGuard<'a, Replicated>,
    #[cfg(debug_assertions)]
    _once: ReadGuardCheck,
}

/// Panics if a thread takes the read lock twice.
#[cfg(debug_assertions)]
#[derive(Debug)]
struct ReadGuardCheck;

#[cfg(debug_assertions)]
thread_local! {
    static READS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

#[cfg(debug_assertions)]
impl ReadGuardCheck {
    fn begin() -> Self {
        assert!(!READS.replace(true), "this thread reads the state already");
        Self
    }
}

#[cfg(debug_assertions)]
impl Drop for ReadGuardCheck {
    fn drop(&mut self) {
        READS.set(false);
    }
}

impl StateRead<'_> {
    /// The last applied log index.
    pub fn index(&self) -> u64 {
        self.replicated.applied.index().unwrap_or(0)
    }

    /// The members as of the last applied index. Unlike the members in the
    /// [view](crate::ClusterView), these are committed.
    pub fn members(&self) -> BTreeMap<NodeId, Member> {
        let membership = &self.replicated.applied.membership;
        let members = membership.nodes().map(|(id, addresses)| {
            let voter = membership.voter_ids().any(|voter| voter == *id);
            let addresses = addresses.clone();
            (*id, Member { addresses, voter })
        });
        members.collect()
    }

    /// Returns the known leaderships that came before `leadership` and have a batch in the log, latest
    /// first. Every leadership writes a batch before it serves calls.
    pub fn led_before(&self, leadership: Leadership) -> Vec<Leadership> {
        let recent = self.replicated.recent_leaderships.iter().flatten().copied();
        recent.filter(|earlier| *earlier != leadership).collect()
    }
}

impl Deref for StateRead<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.replicated.state
    }
}
