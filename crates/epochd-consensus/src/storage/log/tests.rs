//! This file tests what the log stores, and that no write returns before its flush.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use epochd_store::{File, FileSystem, FolderHold, LogOptions, RealFs};
use openraft::CommittedLeaderId;
use openraft::storage::RaftLogStorageExt as _;
use parking_lot::{Condvar, Mutex};

use super::*;
use crate::test_node::{TestHost, blank, log_id};

fn open(fs: Arc<dyn FileSystem>, folder: &Path, me: NodeId) -> LogStore {
    let log = Log::open(fs, folder, LogOptions::default()).unwrap();
    LogStore::new(log, me, Arc::new(TestHost)).unwrap()
}

#[tokio::test]
async fn a_restarted_leader_finds_its_vote_uncommitted_and_others_as_they_were() {
    let folder = tempfile::tempdir().unwrap();
    for (me, committed) in [(1, false), (2, true)] {
        let path = folder.path().join(me.to_string());
        let mut store = open(RealFs::shared(), &path, me);
        store.save_vote(&Vote::new_committed(7, 1)).await.unwrap();
        let vote = store.read_vote().await.unwrap().unwrap();
        assert_eq!(vote.is_committed(), committed, "node {me}");
        assert_eq!(vote.leader_id().term, 7);
        // Peers see the vote as it was cast.
        let position = store.status.on_disk();
        assert_eq!(position.vote, Some(*vote.leader_id()));
    }
}

#[tokio::test]
async fn a_log_with_an_uncommitted_tail_continues_after_a_later_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(RealFs::shared(), folder.path(), 1);
    let old = (0..=100).map(|index| blank(2, index));
    store.blocking_append(old).await.unwrap();
    store.continue_after(log_id(2, 95)).await.unwrap();
    let last = store.get_log_state().await.unwrap().last_log_id;
    assert_eq!(last, Some(log_id(2, 100)), "it has that entry");
    store.continue_after(log_id(3, 95)).await.unwrap();
    let state = store.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(log_id(3, 95)));
    assert_eq!(state.last_purged_log_id, Some(log_id(3, 95)));
    store.blocking_append([blank(3, 96)]).await.unwrap();
    // A log that ends before the snapshot also continues after it.
    store.continue_after(log_id(3, 200)).await.unwrap();
    store.blocking_append([blank(3, 201)]).await.unwrap();
}

#[tokio::test]
async fn the_position_follows_vote_and_log() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(RealFs::shared(), folder.path(), 1);
    let position = store.status.position.subscribe();
    let now = |vote, last| DiskPosition {
        vote: Some(CommittedLeaderId::new(vote, 1)),
        last: Some(last),
    };
    store.save_vote(&Vote::new(2, 1)).await.unwrap();
    let entries = (0..=9).map(|index| blank(2, index));
    store.blocking_append(entries).await.unwrap();
    assert_eq!(*position.borrow(), now(2, log_id(2, 9)));
    store.save_vote(&Vote::new(3, 1)).await.unwrap();
    store.truncate(log_id(2, 8)).await.unwrap();
    assert_eq!(*position.borrow(), now(3, log_id(2, 7)));
    store.purge(log_id(3, 20)).await.unwrap();
    assert_eq!(*position.borrow(), now(3, log_id(3, 20)));
}

/// Real files whose syncs block while the gate is closed.
#[derive(Debug)]
struct GatedFs(Arc<SyncGate>);

#[derive(Debug, Default)]
struct SyncGate {
    closed: Mutex<bool>,
    moved: Condvar,
    waiting: AtomicBool,
    /// Planted bug: a sync returns at once.
    broken: bool,
}

impl SyncGate {
    fn set(&self, closed: bool) {
        *self.closed.lock() = closed;
        self.moved.notify_all();
    }

    fn pass(&self) {
        let mut closed = self.closed.lock();
        while *closed {
            self.waiting.store(true, Ordering::SeqCst);
            if self.broken {
                return;
            }
            self.moved.wait(&mut closed);
        }
        self.waiting.store(false, Ordering::SeqCst);
    }
}

#[derive(Debug)]
struct GatedFile(Arc<dyn File>, Arc<SyncGate>);

impl FileSystem for GatedFs {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = RealFs.open(path)?;
        Ok(Arc::new(GatedFile(file, Arc::clone(&self.0))))
    }
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = RealFs.create(path)?;
        Ok(Arc::new(GatedFile(file, Arc::clone(&self.0))))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealFs.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        RealFs.remove(path)
    }
    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        RealFs.list(folder)
    }
    fn create_folder(&self, folder: &Path) -> io::Result<()> {
        RealFs.create_folder(folder)
    }
    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        RealFs.sync_folder(folder)
    }
    fn lock_folder(&self, folder: &Path) -> io::Result<Box<dyn FolderHold>> {
        RealFs.lock_folder(folder)
    }
}

impl File for GatedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        File::read_at(self.0.as_ref(), buffer, offset)
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_at(bytes, offset)
    }
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }
    fn sync_data(&self) -> io::Result<()> {
        self.1.pass();
        self.0.sync_data()
    }
    fn sync_all(&self) -> io::Result<()> {
        self.1.pass();
        self.0.sync_all()
    }
}

/// Returns whether every write waits for its flush. No write may return while the gate blocks syncs,
/// and every write must return once the gate opens.
async fn acknowledges_after_its_flush(broken: bool) -> bool {
    type LogWrite = fn(LogStore) -> futures::future::BoxFuture<'static, bool>;
    let changes: [LogWrite; 4] = [
        |mut store| Box::pin(async move { store.blocking_append([blank(7, 1)]).await.is_ok() }),
        |mut store| Box::pin(async move { store.save_vote(&Vote::new(8, 2)).await.is_ok() }),
        |mut store| Box::pin(async move { store.truncate(log_id(7, 1)).await.is_ok() }),
        |mut store| Box::pin(async move { store.purge(log_id(7, 0)).await.is_ok() }),
    ];
    let folder = tempfile::tempdir().unwrap();
    let gate = Arc::new(SyncGate {
        broken,
        ..SyncGate::default()
    });
    let mut store = open(Arc::new(GatedFs(Arc::clone(&gate))), folder.path(), 1);
    store.blocking_append([blank(7, 0)]).await.unwrap();
    for change in changes {
        gate.set(true);
        let acknowledged = tokio::spawn(change(store.clone()));
        // A write can only return too early once its flush has begun.
        while !gate.waiting.load(Ordering::SeqCst) {
            tokio::task::yield_now().await;
        }
        // With the planted bug, wait until the write returns. Without the bug, the write must not
        // return, and the test can only check that a limited number of times.
        let looks = if broken { usize::MAX } else { 1_000 };
        for _ in (0..looks).take_while(|_| !acknowledged.is_finished()) {
            tokio::task::yield_now().await;
        }
        let early = acknowledged.is_finished();
        gate.set(false);
        assert!(acknowledged.await.unwrap());
        if early {
            return false;
        }
    }
    true
}

#[tokio::test]
async fn nothing_is_acknowledged_before_the_flush_it_depends_on() {
    assert!(acknowledges_after_its_flush(false).await);
    assert!(!acknowledges_after_its_flush(true).await, "the planted bug");
}

#[tokio::test]
async fn a_leader_can_send_its_entries_during_their_flush_but_not_commit_them() {
    let folder = tempfile::tempdir().unwrap();
    let gate = Arc::new(SyncGate::default());
    let mut store = open(Arc::new(GatedFs(Arc::clone(&gate))), folder.path(), 1);
    store.blocking_append([blank(7, 0)]).await.unwrap();
    store.save_vote(&Vote::new_committed(7, 1)).await.unwrap();
    gate.set(true);
    for index in 1..=2 {
        store.blocking_append([blank(7, index)]).await.unwrap();
    }
    for range in [0..3, 0..1, 0..2, 1..3, 2..3] {
        let read = store.try_get_log_entries(range.clone()).await.unwrap();
        assert!(read.iter().map(|entry| entry.log_id.index).eq(range));
    }
    let status = store.status.clone();
    store.save_committed(Some(log_id(7, 2))).await.unwrap();
    assert_eq!(status.committed(), Some(log_id(7, 0)));
    gate.set(false);
    status.wait_until_flushed(Some(log_id(7, 2))).await;
    assert_eq!(status.committed(), Some(log_id(7, 2)));
}
