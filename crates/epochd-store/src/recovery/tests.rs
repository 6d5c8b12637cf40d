//! Tests of recovery: ordinary starts here, random crashes in `crashes`.

mod crashes;
mod model;
mod node;

use super::*;
use crate::SimFs;
use crate::state_cache::Saved;
use crate::testing::{fresh_state, memory_folder};

use self::model::{CommittedLog, meta};

/// Small limits, so that a few entries fill a segment.
const LOG_OPTIONS: LogOptions = LogOptions {
    segment_bytes_max: 16 << 10,
    cache_bytes_max: 1 << 10,
};

/// A data folder whose log has entries 0 to 39.
struct StoreFixture {
    model: CommittedLog,
    fs: SimFs,
    paths: StorePaths,
    _root: tempfile::TempDir,
}

fn paths(fs: &SimFs, state_cache: PathBuf) -> StorePaths {
    let fs = fs.shared();
    let folder = PathBuf::from("/data");
    StorePaths {
        fs,
        folder,
        state_cache: Some(state_cache),
    }
}

fn complete(recovery: Recovery) -> Result<Recovered, String> {
    match recovery {
        Recovery::Complete(found) => Ok(*found),
        Recovery::Gap(gap) => Err(format!("a gap from {:?} to {}", gap.index, gap.purged)),
    }
}

impl StoreFixture {
    fn new() -> (Self, Recovered) {
        let root = memory_folder();
        let fs = SimFs::new(1);
        let mut model = CommittedLog::new(1);
        model.extend_to(39);
        let paths = paths(&fs, root.path().join("checkpoint"));
        let store = Self {
            model,
            fs,
            paths,
            _root: root,
        };
        let mut found = complete(store.recover()).unwrap();
        assert_eq!((found.source, &found.meta), (StateSource::Fresh, &None));
        assert_eq!(found.state.hash(), fresh_state().hash());
        found.log.append(&store.model.entries(0..=39)).unwrap();
        (store, found)
    }

    fn recover(&self) -> Recovery {
        recover(&self.paths, LOG_OPTIONS, fresh_state()).unwrap()
    }

    /// Closes `open`, recovers, and checks which state was loaded.
    fn restart<T>(&self, open: T, source: StateSource, index: u64) -> Recovered {
        drop(open);
        let found = complete(self.recover()).unwrap();
        assert_eq!((found.source, &found.meta), (source, &Some(meta(index))));
        assert_eq!(found.state.hash(), self.model.hash_at(index));
        found
    }

    fn restart_with_gap(&self, open: Recovered) -> LogGap {
        drop(open);
        match self.recover() {
            Recovery::Complete(found) => panic!("recovered {:?}", found.meta),
            Recovery::Gap(gap) => gap,
        }
    }

    fn snapshot(&self, found: &Recovered, index: u64) {
        let state = self.model.state_at(index);
        let written = found.snapshots.write(&state, &meta(index), &mut || ());
        written.unwrap();
    }

    /// Begins a state cache chain at the newest snapshot.
    fn state_cache(&self, found: &mut Recovered, index: u64) {
        let base = found.snapshots.newest().map(|file| Base::from(&file.meta));
        let since = base.map(|base| base.index);
        let (state, changes) = self.model.changed(since, index);
        let state_cache = &mut found.state_cache;
        let saved = state_cache.save(&state, &meta(index), since, &changes, base, &mut || ());
        assert!(matches!(saved.unwrap(), Saved::Begun { .. }));
    }

    fn damage(&self, file: &SnapshotFile) {
        self.fs.overwrite(&file.path, 60, b"damage").unwrap();
    }
}

#[test]
fn the_newer_of_state_cache_and_snapshot_is_loaded() {
    let (store, mut found) = StoreFixture::new();
    store.snapshot(&found, 10);
    store.state_cache(&mut found, 30);
    // The state cache is based on the earlier snapshot, and newer than both.
    store.snapshot(&found, 20);
    let mut found = store.restart(found, StateSource::Checkpoint, 30);
    // If the snapshot and the state cache have the same index, recovery uses the snapshot, because
    // it loads without merging changed rows.
    store.snapshot(&found, 30);
    found.log.purge_to(30, "id".into()).unwrap();
    store.restart(found, StateSource::Snapshot, 30);
}

#[test]
fn damaged_snapshots_are_skipped_while_the_log_covers_them() {
    let (store, mut found) = StoreFixture::new();
    store.state_cache(&mut found, 5);
    store.snapshot(&found, 10);
    store.snapshot(&found, 20);
    for file in found.snapshots.whole() {
        store.damage(&file);
    }
    let found = store.restart(found, StateSource::Checkpoint, 5);
    assert_eq!(found.snapshots.damaged().len(), 2);
}

#[test]
fn a_state_cache_whose_snapshot_is_damaged_is_discarded() {
    let (store, mut found) = StoreFixture::new();
    store.snapshot(&found, 10);
    store.snapshot(&found, 20);
    store.state_cache(&mut found, 30);
    store.damage(&found.snapshots.newest().unwrap());
    let mut found = store.restart(found, StateSource::Snapshot, 10);
    assert_eq!(found.state_cache.chain(), None);
    store.state_cache(&mut found, 35);
    store.restart(found, StateSource::Checkpoint, 35);
}

#[test]
fn a_state_below_the_purge_point_is_a_gap_until_a_peers_snapshot_arrives() {
    let (store, mut found) = StoreFixture::new();
    store.snapshot(&found, 10);
    store.snapshot(&found, 20);
    // Purge up to the newest snapshot, so that damaging that snapshot leaves a gap. A real node
    // never purges so far.
    found.log.purge_to(20, "id".into()).unwrap();
    store.damage(&found.snapshots.newest().unwrap());
    let gap = store.restart_with_gap(found);
    assert_eq!((gap.index, gap.purged), (Some(10), 20));
    assert_eq!(gap.snapshots.damaged().len(), 1);

    let mut incoming = gap.snapshots.receive().unwrap();
    incoming.append(&store.model.snapshot_bytes(25)).unwrap();
    incoming.finish(|found, _| *found == meta(25)).unwrap();
    store.restart(gap, StateSource::Snapshot, 25);
}

#[test]
fn a_purged_log_without_any_state_is_a_gap() {
    let (store, mut found) = StoreFixture::new();
    found.log.purge_to(0, "id".into()).unwrap();
    let gap = store.restart_with_gap(found);
    assert_eq!((gap.index, gap.purged), (None, 0));
}

#[test]
fn a_snapshot_of_another_cluster_is_refused_by_name() {
    let (store, found) = StoreFixture::new();
    store.snapshot(&found, 10);
    let path = found.snapshots.newest().unwrap().path;
    let other = State::new(found.state.cluster_id(), found.state.incarnation(), 1);
    drop(found);
    let refused = recover(&store.paths, LOG_OPTIONS, other).unwrap_err();
    assert!(matches!(refused, RecoverError::Foreign(found) if found == path));
}
