//! The reference that recovered nodes are compared with.

use std::ops::RangeInclusive;
use std::path::Path;

use bytes::Bytes;
use epochd_machine::{Batch, Changes, Format, State, StateHash};

use crate::SimFs;
use crate::snapshot::{self, SnapshotMeta};
use crate::testing::{RandomBatches, apply_batch, fresh_state};

/// The committed entries, and the state after each. The entry at an index never changes.
pub(super) struct CommittedLog {
    workload: RandomBatches,
    steps: Vec<(Batch, State)>,
}

pub(super) fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta {
        index,
        term: 1 + index / 50,
        opaque: Bytes::from(format!("membership at {index}")),
    }
}

impl CommittedLog {
    pub(super) fn new(seed: u64) -> Self {
        let workload = RandomBatches::new(seed, 300, 12);
        let steps = Vec::new();
        Self { workload, steps }
    }

    pub(super) fn extend_to(&mut self, last: u64) {
        for index in self.steps.len() as u64..=last {
            let previous = index.checked_sub(1);
            let mut state = previous.map_or_else(fresh_state, |index| self.state_at(index));
            let batch = self.workload.advance(&mut state, index);
            self.steps.push((batch, state));
        }
    }

    fn step(&self, index: u64) -> &(Batch, State) {
        &self.steps[usize::try_from(index).unwrap()]
    }

    pub(super) fn entries(&self, range: RangeInclusive<u64>) -> Vec<(u64, Bytes)> {
        let entry = |index| {
            (
                index,
                self.step(index).0.encoded().encode(Format::FIRST).into(),
            )
        };
        range.map(entry).collect()
    }

    pub(super) fn apply(&self, state: &mut State, index: u64) {
        apply_batch(state, index, &self.step(index).0);
    }

    pub(super) fn hash_at(&self, index: u64) -> StateHash {
        self.step(index).1.hash()
    }

    pub(super) fn state_at(&self, index: u64) -> State {
        self.step(index).1.clone()
    }

    /// Returns the state at `index`, and its changes since the state at `since`. If `since` is
    /// `None`, the changes are those since the fresh state.
    pub(super) fn changed(&self, since: Option<u64>, index: u64) -> (State, Changes) {
        let mut state = since.map_or_else(fresh_state, |since| self.state_at(since));
        state.track_changes();
        for index in since.map_or(0, |since| since + 1)..=index {
            self.apply(&mut state, index);
        }
        let changes = state.take_changes();
        (state, changes)
    }

    /// A peer's snapshot, as it is sent.
    pub(super) fn snapshot_bytes(&self, index: u64) -> Vec<u8> {
        let fs = SimFs::new(0);
        let folder = Path::new("/peer");
        let state = &self.step(index).1;
        let written = snapshot::write(&fs.shared(), folder, state, &meta(index), &mut || ());
        fs.read(&written.unwrap().file.path).unwrap()
    }
}
