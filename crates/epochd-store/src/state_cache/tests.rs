//! Tests the state cache. This file covers ordinary use, and the module `damage` covers damaged
//! files.

macro_rules! assert_matches {
    ($value:expr, $($pattern:tt)*) => {
        match $value {
            $($pattern)* => {}
            other => panic!("{other:?}"),
        }
    };
}

mod damage;

use std::fs;

use bytes::Bytes;
use epoch_core::{ClusterId, Incarnation};
use epochd_machine::{Changes, State};
use uuid::Uuid;

use super::bounds::HEAD_BYTES_MAX;
use super::contained::SledFailure;
use super::table::SledTable;
use super::*;
use crate::RealFs;
use crate::snapshot::{SnapshotMeta, Snapshots};
use crate::testing::{RandomBatches, copy_folder, fresh_state, memory_folder};

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta {
        index,
        term: 3,
        opaque: Bytes::from_static(b"membership"),
    }
}

fn open(folder: &Path) -> StateCache {
    let (cache, found) = StateCache::open(folder, &fresh_state()).unwrap();
    found.unwrap();
    cache
}

fn unusable(folder: &Path) -> Unusable {
    let (_, found) = StateCache::open(folder, &fresh_state()).unwrap();
    found.unwrap_err()
}

fn is_begun(saved: Saved) -> bool {
    matches!(saved, Saved::Begun { .. })
}

fn is_appended(saved: Saved) -> bool {
    matches!(saved, Saved::Appended { .. })
}

/// A state that the test advances, with its unsaved changes and its folders.
struct Running {
    state: State,
    workload: RandomBatches,
    index: u64,
    /// The log index after which the unsaved changes begin.
    since: Option<u64>,
    snapshots: Snapshots,
    root: tempfile::TempDir,
}

impl Running {
    fn new(seed: u64, scopes: u64) -> Self {
        let root = memory_folder();
        let mut state = fresh_state();
        state.track_changes();
        Self {
            state,
            workload: RandomBatches::new(seed, scopes, 60),
            index: 0,
            since: None,
            snapshots: Snapshots::open(RealFs::shared(), &root.path().join("snapshots")).unwrap(),
            root,
        }
    }

    /// A running state whose cache has a chain that begins at a snapshot.
    fn begun(seed: u64) -> (Self, StateCache) {
        let mut running = Self::new(seed, 500);
        running.advance(50);
        running.snapshot();
        let mut cache = open(&running.folder());
        assert!(is_begun(running.save(&mut cache, 50)));
        (running, cache)
    }

    fn folder(&self) -> PathBuf {
        self.root.path().join("checkpoint")
    }

    fn advance(&mut self, batches: u64) {
        for _ in 0..batches {
            self.index += 1;
            self.workload.advance(&mut self.state, self.index);
        }
    }

    fn base(&self) -> Option<Base> {
        let newest = self.snapshots.newest()?;
        Some(Base::from(&newest.meta))
    }

    /// Writes a snapshot, without saving what has changed before it.
    fn snapshot(&mut self) {
        let meta = meta(self.index);
        let written = self.snapshots.write(&self.state, &meta, &mut || ());
        written.unwrap();
        self.state.take_changes();
        self.since = Some(self.index);
    }

    fn try_save(&mut self, cache: &mut StateCache) -> Result<Saved, StateCacheError> {
        self.try_save_paced(cache, &mut || ())
    }

    fn try_save_paced(
        &mut self,
        cache: &mut StateCache,
        pace: &mut dyn FnMut(),
    ) -> Result<Saved, StateCacheError> {
        let changes = self.state.take_changes();
        let since = self.since.replace(self.index);
        let meta = meta(self.index);
        let base = self.base();
        cache.save(&self.state, &meta, since, &changes, base, pace)
    }

    /// Advances and saves what has changed.
    fn save(&mut self, cache: &mut StateCache, batches: u64) -> Saved {
        self.advance(batches);
        self.try_save(cache).unwrap()
    }

    fn load_from(&self, cache: &mut StateCache) -> Result<Option<(State, SnapshotMeta)>, Unusable> {
        let base = cache.chain().and_then(|chain| chain.base);
        let whole = self.snapshots.whole();
        let base = whole
            .iter()
            .find(|file| Some(Base::from(&file.meta)) == base);
        cache.load(&RealFs, base).unwrap()
    }

    /// Closes the state cache, and checks that the next start loads the current state.
    fn restart(&self, cache: StateCache) -> StateCache {
        drop(cache);
        self.assert_loads()
    }

    fn assert_loads(&self) -> StateCache {
        self.assert_loads_from(&self.folder())
    }

    fn assert_loads_from(&self, folder: &Path) -> StateCache {
        let mut cache = open(folder);
        let (state, found) = self.load_from(&mut cache).unwrap().unwrap();
        assert_eq!(found, meta(self.index));
        // Avoid `assert_eq`, which would print pages of state.
        assert!(state == self.state);
        assert_eq!(cache.chain().unwrap().index, self.index);
        cache
    }

    fn assert_no_chain(&self) {
        assert_eq!(open(&self.folder()).chain(), None);
    }
}

fn entries(folder: &Path) -> usize {
    fs::read_dir(folder).unwrap().count()
}

#[test]
fn an_empty_folder_is_an_empty_state_cache() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().join("a/checkpoint");
    for _ in 0..2 {
        let mut cache = open(&folder);
        assert!(cache.chain().is_none());
        assert!(cache.load(&RealFs, None).unwrap().unwrap().is_none());
    }
}

#[test]
fn what_is_no_folder_is_removed() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().join("checkpoint");
    fs::write(&folder, "no folder").unwrap();
    assert!(open(&folder).chain().is_none());
    fs::remove_dir_all(&folder).unwrap();
    std::os::unix::fs::symlink("nowhere", &folder).unwrap();
    assert!(open(&folder).chain().is_none());
}

#[test]
fn a_chain_from_the_fresh_state_on_is_loaded_without_any_snapshot() {
    let mut running = Running::new(1, 5_000);
    let mut cache = open(&running.folder());
    assert!(is_begun(running.save(&mut cache, 400)));
    for _ in 0..5 {
        assert!(is_appended(running.save(&mut cache, 3)));
    }
    assert_eq!(cache.chain().unwrap().base, None);
    let mut cache = running.restart(cache);
    // The loaded chain can be continued.
    assert!(is_appended(running.save(&mut cache, 3)));
    running.restart(cache);
}

#[test]
fn a_chain_from_a_snapshot_on_is_loaded_with_it_and_only_changes_are_written() {
    let mut running = Running::new(13, 5_000);
    running.advance(400);
    running.snapshot();
    let mut cache = open(&running.folder());
    let Saved::Begun { bytes } = running.save(&mut cache, 40) else {
        panic!("no chain was begun")
    };
    let Saved::Appended { bytes: fewer } = running.save(&mut cache, 4) else {
        panic!("another chain was begun")
    };
    assert!(fewer * 5 < bytes, "{bytes}, {fewer}");
    let mut cache = running.restart(cache);
    assert!(is_appended(running.save(&mut cache, 3)));
    running.restart(cache);
}

#[test]
fn the_next_snapshot_begins_another_chain() {
    let (mut running, mut cache) = Running::begun(14);
    for _ in 0..3 {
        // Save once more to the old chain, as a node does before every snapshot.
        let old = running.base();
        assert!(is_appended(running.save(&mut cache, 50)));
        assert_eq!(cache.chain().unwrap().base, old);
        running.snapshot();
        assert!(is_begun(running.save(&mut cache, 2)));
        let chain = cache.chain().unwrap();
        assert_eq!(chain.base, running.base());
        assert_ne!(chain.base, old);
    }
    running.restart(cache);
}

#[test]
fn a_new_chain_gets_a_new_table() {
    let (mut running, mut cache) = Running::begun(25);
    for _ in 0..20 {
        running.save(&mut cache, 20);
    }
    let grown = folder::db_bytes(&running.folder());
    running.snapshot();
    assert!(is_begun(running.save(&mut cache, 1)));
    assert!(folder::db_bytes(&running.folder()) < grown);
    running.restart(cache);
}

#[test]
fn a_chain_goes_on_while_its_snapshot_is_kept_when_a_newer_one_is_not_what_it_is_at() {
    let (mut running, mut cache) = Running::begun(15);
    // Store the snapshot of a peer that is ahead, without installing it.
    let ahead = Running::new(16, 500);
    let written = running
        .snapshots
        .write(&ahead.state, &meta(1_000), &mut || ());
    written.unwrap();
    assert_eq!(running.base().unwrap().index, 1_000);
    assert!(is_appended(running.save(&mut cache, 5)));
    running.restart(cache);
}

#[test]
fn changes_that_follow_on_nothing_end_the_chain_until_the_next_snapshot() {
    let (mut running, mut cache) = Running::begun(3);
    // These changes are never saved.
    running.advance(50);
    running.state.take_changes();
    running.since = Some(running.index);
    for _ in 0..2 {
        assert_eq!(running.save(&mut cache, 5), Saved::Nothing);
        assert_eq!(cache.chain(), None);
    }
    drop(cache);
    running.assert_no_chain();
    let mut cache = open(&running.folder());
    running.snapshot();
    assert!(is_begun(running.save(&mut cache, 5)));
    running.restart(cache);
}

#[test]
fn a_save_that_was_cut_off_leaves_the_state_before_it() {
    let (mut running, mut cache) = Running::begun(17);
    running.snapshot();
    assert!(is_begun(running.save(&mut cache, 1)));
    let held = cache.held.clone().unwrap();
    // Leave chunks that the head does not include, as if a save had been interrupted after its
    // first batches.
    let cut_off = SledTable::with(&running.folder(), |table| {
        (held.chunks.end..held.chunks.end + 3).for_each(|at| table.put_chunk(at, b"cut off"));
        Ok(())
    });
    cut_off.unwrap();
    let mut cache = running.restart(cache);
    assert!(is_appended(running.save(&mut cache, 1)));
    running.restart(cache);
}

#[test]
fn a_first_save_that_was_cut_off_does_not_look_like_damage() {
    let mut running = Running::new(26, 60_000);
    running.advance(1_500);
    let folder = running.folder();
    let left = running.root.path().join("left");
    let mut cache = open(&folder);
    // Copies the files as they are after the first batch, which is what a process that ended there
    // would leave.
    let mut copy = || {
        if !left.exists() {
            copy_folder(&folder, &left);
            if marker_file(&folder).exists() {
                fs::write(marker_file(&left), "").unwrap();
            }
        }
    };
    running.try_save_paced(&mut cache, &mut copy).unwrap();
    assert_matches!(unusable(&left), Unusable::Marked);
    running.restart(cache);
}

#[test]
fn a_removal_that_was_cut_off_does_not_look_like_damage() {
    let (running, mut cache) = Running::begun(27);
    // Move the folder away, so that the removal fails halfway.
    let aside = running.root.path().join("aside");
    fs::rename(running.folder(), &aside).unwrap();
    cache.remove().unwrap_err();
    fs::rename(&aside, running.folder()).unwrap();
    fs::remove_file(folder::db_file(&running.folder())).unwrap();
    assert_matches!(unusable(&running.folder()), Unusable::Marked);
}

#[test]
fn a_table_without_a_head_is_removed() {
    // Two tables: one that sled mistakes for empty, and one that has lost only its head.
    for chunks in 0..2 {
        let folder = tempfile::tempdir().unwrap();
        let made = SledTable::with(folder.path(), |table| {
            (0..chunks).for_each(|number| table.put_chunk(number, b"cut off"));
            Ok(())
        });
        made.unwrap();
        assert_matches!(unusable(folder.path()), Unusable::Table(TableError::NoHead));
        assert_eq!(entries(folder.path()), 0);
    }
}

#[test]
fn a_state_cache_of_another_cluster_is_removed() {
    let (running, cache) = Running::begun(4);
    drop(cache);
    let other = State::new(
        ClusterId(Uuid::from_u128(1)),
        Incarnation(Uuid::from_u128(3)),
        0,
    );
    let (_, found) = StateCache::open(&running.folder(), &other).unwrap();
    let why = found.unwrap_err();
    assert_matches!(why, Unusable::Table(TableError::Foreign));
    assert_eq!(entries(&running.folder()), 0);
}

#[test]
fn a_chain_without_its_snapshot_is_removed() {
    let (running, cache) = Running::begun(19);
    drop(cache);
    let mut cache = open(&running.folder());
    let named = cache.chain().unwrap().base.unwrap();
    let why = cache.load(&RealFs, None).unwrap().unwrap_err();
    assert_matches!(&why, Unusable::Table(TableError::NoBase(base)) if *base == named);
    assert_eq!((cache.chain(), entries(&running.folder())), (None, 0));
}

#[test]
fn a_chain_with_a_damaged_or_another_snapshot_is_removed() {
    let (running, cache) = Running::begun(20);
    drop(cache);
    let file = running.snapshots.newest().unwrap();
    // Replace the base with an intact snapshot of another state.
    let other = Running::new(21, 500);
    crate::snapshot::write(
        &RealFs::shared(),
        running.snapshots.folder(),
        &other.state,
        &file.meta,
        &mut || (),
    )
    .unwrap();
    let why = running.load_from(&mut open(&running.folder())).unwrap_err();
    assert_matches!(&why, Unusable::Table(TableError::Rows(_)));

    let (running, cache) = Running::begun(22);
    drop(cache);
    let file = running.snapshots.newest().unwrap();
    fs::write(&file.path, "damaged").unwrap();
    let why = running.load_from(&mut open(&running.folder())).unwrap_err();
    assert_matches!(&why, Unusable::Table(TableError::DamagedBase(_)));
}

#[test]
fn a_marker_from_the_last_start_removes_the_state_cache_unread() {
    let (mut running, cache) = Running::begun(5);
    drop(cache);
    let marker = marker_file(&running.folder());
    fs::write(&marker, "").unwrap();
    assert_matches!(unusable(&running.folder()), Unusable::Marked);
    assert!(!marker.exists());
    let mut cache = open(&running.folder());
    running.snapshot();
    assert!(is_begun(running.save(&mut cache, 1)));
    running.restart(cache);
    assert!(!marker.exists());
}

#[test]
fn a_state_cache_that_is_open_is_not_removed() {
    let (running, cache) = Running::begun(9);
    let folder = running.folder();
    let second = SledTable::with(&folder, |_| Ok(StateCache::open(&folder, &fresh_state())));
    let refused = second.unwrap().unwrap_err();
    assert_matches!(refused, StateCacheError::InUse(_));
    running.restart(cache);
}

#[test]
fn a_save_that_fails_ends_the_chain() {
    let (mut running, mut cache) = Running::begun(10);
    // Create a blob file, as if sled had stored a value in one.
    fs::write(running.folder().join("blobs/1"), "value").unwrap();
    running.advance(5);
    let failed = running.try_save(&mut cache).unwrap_err();
    assert_matches!(failed, StateCacheError::Table(TableError::Blobs));
    assert_eq!(cache.chain(), None);
    assert_eq!(running.save(&mut cache, 5), Saved::Nothing);
    running.snapshot();
    assert!(is_begun(running.save(&mut cache, 5)));
    running.restart(cache);
}

#[test]
fn a_table_that_was_given_up_is_not_called_again_nor_opened_by_the_next_process() {
    let (mut running, mut cache) = Running::begun(11);
    let stopped = cache.stop(SledFailure::Gone(OffReason::ThreadDied));
    assert_matches!(stopped, StateCacheError::Off(_));
    let refused = running.try_save(&mut cache).unwrap_err();
    assert_matches!(refused, StateCacheError::Off(OffReason::Earlier));
    drop(cache);
    assert_matches!(unusable(&running.folder()), Unusable::Marked);
    // The marker discards only one table. The next table is saved and loaded normally.
    let mut cache = open(&running.folder());
    running.snapshot();
    running.save(&mut cache, 1);
    running.restart(cache);
}

#[test]
fn a_table_that_has_lost_a_save_is_removed_by_the_next_one() {
    let (mut running, mut cache) = Running::begun(12);
    let earlier = running.root.path().join("earlier");
    copy_folder(&running.folder(), &earlier);
    assert!(is_appended(running.save(&mut cache, 5)));
    fs::remove_dir_all(running.folder()).unwrap();
    fs::rename(&earlier, running.folder()).unwrap();
    assert_eq!(running.save(&mut cache, 5), Saved::Nothing);
    assert_eq!((cache.chain(), entries(&running.folder())), (None, 0));
    running.snapshot();
    assert!(is_begun(running.save(&mut cache, 5)));
    running.restart(cache);
}

#[test]
fn the_table_is_closed_between_calls() {
    let (mut running, mut cache) = Running::begun(28);
    for _ in 0..2 {
        // This opens the table a second time, which would fail on its lock if `cache` had kept it
        // open.
        let mut other = running.assert_loads();
        assert!(running.load_from(&mut cache).unwrap().is_some());
        assert!(running.load_from(&mut other).unwrap().is_some());
        assert!(is_appended(running.save(&mut cache, 5)));
    }
}

#[test]
fn a_head_beyond_the_bound_is_not_saved() {
    let (mut running, mut cache) = Running::begun(23);
    let mut long = meta(running.index);
    long.opaque = vec![0; HEAD_BYTES_MAX].into();
    let refused = cache.save(
        &running.state,
        &long,
        running.since,
        &Changes::default(),
        running.base(),
        &mut || (),
    );
    let refused = refused.unwrap_err();
    assert_matches!(refused, StateCacheError::HeadTooLarge);
    assert!(is_appended(running.save(&mut cache, 1)));
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "needs an optimised build: run scripts/test long"]
    fn a_save_of_many_changes_is_loaded_too() {
        let mut running = Running::new(2, 60_000);
        running.advance(1);
        running.snapshot();
        let mut cache = open(&running.folder());
        running.save(&mut cache, 1);
        running.advance(2_500);
        let mut steps = 0;
        let saved = running.try_save_paced(&mut cache, &mut || steps += 1);
        assert!(is_appended(saved.unwrap()));
        let chunks = cache.held.clone().unwrap().chunks;
        let chunks = usize::try_from(chunks.end - chunks.start).unwrap() - 1;
        assert!(chunks > 2 * table::BATCH_CHUNKS, "{chunks}");
        assert_eq!(steps, (chunks - 1) / table::BATCH_CHUNKS);
        let mut cache = running.restart(cache);
        running.snapshot();
        assert!(is_begun(running.save(&mut cache, 1)));
        running.restart(cache);
    }
}
