//! The replicated state of this node, and how far the log is applied to it.

use std::ops::Deref;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use epoch_machine::{Changes, Leadership, State};

use super::types::{AppliedMeta, leadership};

/// How many leaderships are remembered. After more contested elections in a row, sessions get a full TTL.
const LED_MAX: usize = 8;

/// The state, written by the apply loop only. Reads take a short lock and never copy the state.
#[derive(Debug, Clone)]
pub(crate) struct SharedState(Arc<RwLock<Replicated>>);

/// What one lock guards, so that a copy of it is of one index.
#[derive(Debug)]
pub(super) struct Replicated {
    pub(super) state: State,
    pub(super) applied: AppliedMeta,
    /// Since which index the state's changes are recorded; `None` for no index that it was at.
    recorded_since: Option<u64>,
    /// The leaderships whose batches were applied last, the latest first.
    led: [Option<Leadership>; LED_MAX],
}

impl Replicated {
    /// A batch of that leadership has taken effect.
    pub(super) fn applied_batch_of(&mut self, leadership: Leadership) {
        if self.led[0] != Some(leadership) {
            self.led.rotate_right(1);
            self.led[0] = Some(leadership);
        }
    }
}

/// As far as a stored state tells.
fn led(applied: &AppliedMeta) -> [Option<Leadership>; LED_MAX] {
    let mut led = [None; LED_MAX];
    led[0] = applied.last_log_id.map(|id| leadership(&id.leader_id));
    led
}

/// A state as of one index, for the checkpoint or a snapshot.
#[derive(Debug)]
pub(super) struct Frozen {
    pub(super) state: State,
    pub(super) applied: AppliedMeta,
    /// What has changed ...
    pub(super) changes: Changes,
    /// ... since this index.
    pub(super) since: Option<u64>,
}

impl SharedState {
    pub(super) fn new(mut state: State, applied: AppliedMeta) -> Self {
        state.track_changes();
        let recorded_since = applied.last_log_id.map(|id| id.index);
        Self(Arc::new(RwLock::new(Replicated {
            led: led(&applied),
            state,
            applied,
            recorded_since,
        })))
    }

    /// The state as of now. Not to be held across an await, nor while the same thread reads it again: an
    /// apply that waits in between would wait for ever, and the second reader for it.
    pub(crate) fn read(&self) -> StateRead<'_> {
        #[cfg(debug_assertions)]
        let _once = Once::begin();
        // A panic ends the process, so a poisoned lock is never seen by anyone.
        let replicated = self.0.read().unwrap_or_else(PoisonError::into_inner);
        StateRead {
            replicated,
            #[cfg(debug_assertions)]
            _once,
        }
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Replicated> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// How far the log is applied.
    pub(super) fn applied(&self) -> AppliedMeta {
        self.read().replicated.applied.clone()
    }

    /// Goes on from a snapshot, and returns the state that was replaced.
    pub(super) fn install(&self, mut state: State, applied: AppliedMeta) -> State {
        state.track_changes();
        let mut replicated = self.write();
        replicated.recorded_since = applied.last_log_id.map(|id| id.index);
        replicated.led = led(&applied);
        replicated.applied = applied;
        std::mem::replace(&mut replicated.state, state)
    }

    /// The state as of now, sharing everything with it, and what has changed since this was last
    /// asked, or since the snapshot that was installed after that.
    pub(super) fn freeze(&self) -> Frozen {
        let mut replicated = self.write();
        let now = replicated.applied.last_log_id.map(|id| id.index);
        Frozen {
            changes: replicated.state.take_changes(),
            since: std::mem::replace(&mut replicated.recorded_since, now),
            state: replicated.state.clone(),
            applied: replicated.applied.clone(),
        }
    }
}

/// See [`SharedState::read`].
pub(crate) struct StateRead<'a> {
    replicated: RwLockReadGuard<'a, Replicated>,
    #[cfg(debug_assertions)]
    _once: Once,
}

/// Finds a thread that reads the state while it does so already.
#[cfg(debug_assertions)]
struct Once;

#[cfg(debug_assertions)]
thread_local! {
    static READS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

#[cfg(debug_assertions)]
impl Once {
    fn begin() -> Self {
        assert!(!READS.replace(true), "this thread reads the state already");
        Self
    }
}

#[cfg(debug_assertions)]
impl Drop for Once {
    fn drop(&mut self) {
        READS.set(false);
    }
}

impl StateRead<'_> {
    /// The log index that it is the state of.
    pub(crate) fn index(&self) -> u64 {
        self.replicated.applied.last_log_id.map_or(0, |id| id.index)
    }

    /// The leaderships before `leadership` that have a batch in the log, the latest first, as far as is
    /// known here. Every leadership that serves begins with a batch.
    pub(crate) fn led_before(&self, leadership: Leadership) -> Vec<Leadership> {
        let led = self.replicated.led.iter().flatten().copied();
        led.filter(|led| *led != leadership).collect()
    }
}

impl Deref for StateRead<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.replicated.state
    }
}
