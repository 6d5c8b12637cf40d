//! This file tests which changes are saved in the state cache across snapshots, installs and restarts.

use std::path::Path;
use std::sync::mpsc;

use epoch_core::OpenId;
use epochd_machine::commands::Open;
use epochd_machine::{Batch, Command, Leadership, Ttl};
use epochd_store::LogOptions;
use epochd_store::recovery::{Recovery, StateSource, StorePaths, recover};
use epochd_store::state_cache::{Base, Chain};
use openraft::RaftSnapshotBuilder as _;
use openraft::storage::RaftStateMachine as _;

use super::*;
use crate::state::hashes::StateHashes;
use crate::state::machine::StateMachine;
use crate::storage::log_status::LogStatus;
use crate::storage::snapshots::applied_of;
use crate::test_node::{TestHost, empty_state, log_id};

/// A node's state and disk, without consensus.
struct StoredNode {
    machine: StateMachine,
    source: StateSource,
}

impl StoredNode {
    fn start(folder: &Path) -> Self {
        let found = recover(
            &StorePaths::real(folder),
            LogOptions::default(),
            empty_state(),
        );
        let Recovery::Complete(found) = found.unwrap() else {
            panic!("the log reaches further than every state")
        };
        let applied = found.meta.as_ref().map(applied_of).transpose().unwrap();
        let machine = StateMachine {
            log: flushed_log(),
            state: SharedState::new(found.state, applied.unwrap_or_default()),
            snapshots: SnapshotStore::new(found.snapshots),
            background: BackgroundWriter::start(
                found.state_cache,
                Reports::default(),
                Arc::new(TestHost),
            ),
            hashes: StateHashes::new(1),
            host: Arc::new(TestHost),
            directory: Default::default(),
            replays_to: None,
        };
        let source = found.source;
        Self { machine, source }
    }

    /// Applies entries up to `last`, each of which opens a session.
    fn apply_to(&self, last: u64) {
        let mut replicated = self.machine.state.write();
        let first = replicated.applied.last_log_id.map_or(0, |id| id.index + 1);
        for index in first..=last {
            let leadership = Leadership { term: 1, node: 1 };
            let batch = Batch {
                leadership,
                wall_ms: Some(1_700_000_000_000 + index),
                commands: vec![open(index)],
            };
            let place = epochd_machine::EntryId { leadership, index };
            epochd_machine::apply(&mut replicated.state, place, &batch).unwrap();
            replicated.applied.last_log_id = Some(log_id(1, index));
        }
    }

    fn save(&self) -> oneshot::Receiver<(Option<Saved>, Option<Chain>)> {
        let writer = &self.machine.background;
        let state = &self.machine.state;
        let background = writer.clone();
        let snapshots = self.machine.snapshots.clone();
        writer.run(state, move |frozen, state_cache, pace| {
            let saved = background.save(&frozen, &snapshots, state_cache, pace);
            (saved, state_cache.chain())
        })
    }

    async fn snapshot(&mut self, index: u64) {
        self.apply_to(index);
        let mut builder = self.machine.get_snapshot_builder().await;
        builder.build_snapshot().await.unwrap();
    }

    /// Applies entries up to `index`, and checks that saving the state cache begins a new chain of
    /// changes on top of the snapshot `base`.
    async fn assert_begins(&self, base: Option<u64>, index: u64) {
        self.apply_to(index);
        let (saved, chain) = self.save().await.unwrap();
        assert!(matches!(saved, Some(Saved::Begun { .. })), "{saved:?}");
        assert_chain(chain, base, index);
    }

    async fn assert_continues(&self, base: Option<u64>, index: u64) {
        self.apply_to(index);
        let (saved, chain) = self.save().await.unwrap();
        assert!(matches!(saved, Some(Saved::Appended { .. })), "{saved:?}");
        assert_chain(chain, base, index);
    }

    /// Restarts, and checks that the same state is recovered from `source`.
    fn restart(self, folder: &Path, source: StateSource, index: u64) -> Self {
        let hash = self.machine.state.read().hash();
        drop(self);
        let node = Self::start(folder);
        assert_eq!(node.source, source);
        assert_eq!(node.machine.state.applied().index(), Some(index));
        assert_eq!(node.machine.state.read().hash(), hash);
        node
    }
}

fn open(id: u64) -> Command {
    Command::Open(Open {
        open_id: OpenId(uuid::Uuid::from_u128(id.into())),
        holder: "agent".parse().unwrap(),
        ttl: Ttl::from_ms(10_000).unwrap(),
        stall_limit: None,
        principal: None,
        holder_key: None,
        attempt: None,
    })
}

fn assert_chain(chain: Option<Chain>, base: Option<u64>, index: u64) {
    let base = base.map(|index| Base { index, term: 1 });
    assert_eq!(chain, Some(Chain { base, index }));
}

#[tokio::test]
async fn chains_continue_across_restarts_and_begin_at_each_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let node = StoredNode::start(folder.path());
    assert_eq!(node.save().await.unwrap(), (None, None));
    node.assert_begins(None, 10).await;
    node.assert_continues(None, 20).await;

    let mut node = node.restart(folder.path(), StateSource::Checkpoint, 20);
    // Taking a snapshot also saves the earlier changes in the state cache.
    node.snapshot(30).await;
    node.assert_begins(Some(30), 40).await;
    node.snapshot(50).await;

    let node = node.restart(folder.path(), StateSource::Snapshot, 50);
    node.assert_begins(Some(50), 60).await;
    let node = node.restart(folder.path(), StateSource::Checkpoint, 60);
    node.assert_continues(Some(50), 70).await;
    node.restart(folder.path(), StateSource::Checkpoint, 70);
}

#[tokio::test]
async fn a_start_from_a_snapshot_alone_begins_a_chain_on_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = StoredNode::start(folder.path());
    node.snapshot(10).await;
    let node = node.restart(folder.path(), StateSource::Snapshot, 10);
    drop(node.save().await);
    drop(node);
    std::fs::remove_dir_all(folder.path().join("checkpoint")).unwrap();
    let node = StoredNode::start(folder.path());
    assert_eq!(node.source, StateSource::Snapshot);
    node.assert_begins(Some(10), 20).await;
    node.restart(folder.path(), StateSource::Checkpoint, 20);
}

#[tokio::test]
async fn the_chain_continues_after_a_failed_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = StoredNode::start(folder.path());
    node.assert_begins(None, 10).await;
    node.apply_to(20);
    // Put a file where the snapshot folder belongs, so that the folder cannot be created.
    let snapshots = folder.path().join("snapshots");
    std::fs::write(&snapshots, "in the way").unwrap();
    let mut builder = node.machine.get_snapshot_builder().await;
    builder.build_snapshot().await.unwrap_err();
    std::fs::remove_file(&snapshots).unwrap();
    node.assert_continues(None, 30).await;
    node.restart(folder.path(), StateSource::Checkpoint, 30);
}

#[tokio::test]
async fn a_snapshot_from_the_leader_begins_another_chain_once_it_is_installed() {
    let others = tempfile::tempdir().unwrap();
    let mut leader = StoredNode::start(others.path());
    leader.snapshot(100).await;
    let sent = leader.machine.snapshots.newest().unwrap();

    let folder = tempfile::tempdir().unwrap();
    let mut node = StoredNode::start(folder.path());
    node.assert_begins(None, 10).await;
    let mut incoming = node.machine.snapshots.receive().unwrap();
    for chunk in sent.chunks().unwrap() {
        incoming.push(&chunk.unwrap()).unwrap();
    }
    let received = incoming.finish(&sent.meta()).unwrap();
    node.assert_continues(None, 20).await;
    let meta = received.meta();
    let installed = node.machine.install_snapshot(&meta, Box::new(received));
    installed.await.unwrap();
    node.assert_begins(Some(100), 110).await;
    node.restart(folder.path(), StateSource::Checkpoint, 110);
}

#[tokio::test]
async fn states_are_saved_in_the_order_in_which_they_were_frozen() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = StoredNode::start(folder.path());
    node.assert_begins(None, 10).await;
    // Keep the thread busy while the jobs are queued.
    let (release, wait) = mpsc::channel::<()>();
    let background = &node.machine.background;
    let state = &node.machine.state;
    let busy = background.run(state, move |_, _, _| wait.recv().is_ok());
    node.apply_to(20);
    let first = node.save();
    node.apply_to(30);
    let mut builder = node.machine.get_snapshot_builder().await;
    node.apply_to(40);
    let second = node.save();
    release.send(()).unwrap();
    assert!(busy.await.unwrap());
    assert_chain(first.await.unwrap().1, None, 20);
    builder.build_snapshot().await.unwrap();
    assert_chain(second.await.unwrap().1, Some(30), 40);
    node.restart(folder.path(), StateSource::Checkpoint, 40);
}

/// Returns the status of a log in which every entry is already flushed.
fn flushed_log() -> LogStatus {
    let log = LogStatus::default();
    let last = Some(log_id(u64::MAX, u64::MAX));
    log.position.send_modify(|position| position.last = last);
    log
}
