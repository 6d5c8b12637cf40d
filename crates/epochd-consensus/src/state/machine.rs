//! Implements openraft's state machine on top of `epochd_machine`. It applies entries, and takes
//! snapshots of the state.
//!
//! Invariant: an entry is applied only once it is on this node's disk. openraft counts a leader's
//! own entries as flushed before they are (`storage/log.rs`). Without the wait, a client could get
//! a grant that only a minority has stored, and that a crash of the leader erases.

use std::sync::Arc;

use epochd_machine::Unreadable;
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{
    AnyError, EntryPayload, ErrorSubject, ErrorVerb, OptionalSend, RaftSnapshotBuilder,
    StorageIOError,
};
use tokio::sync::oneshot;

use crate::addresses::directory::SharedDirectory;
use crate::state::apply::Replicated;
use crate::state::hashes::StateHashes;
use crate::state::shared::SharedState;
use crate::storage::background::BackgroundWriter;
use crate::storage::log_status::LogStatus;
use crate::storage::snapshots::{SnapshotError, SnapshotStore};
use crate::storage::stored_snapshot::StoredSnapshot;
use crate::timing::APPLY_SLICE;
use crate::type_config::{ApplyResult, LogEntry, TypeConfig};
use crate::types::{LogId, RaftSnapshotMeta, StorageError, StoredMembership};
use crate::{Host, clock, plant};

/// The state machine that openraft's apply task owns.
#[derive(Debug)]
pub(crate) struct StateMachine {
    pub(crate) state: SharedState,
    pub(crate) log: LogStatus,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) hashes: StateHashes,
    pub(crate) background: BackgroundWriter,
    pub(crate) directory: SharedDirectory,
    pub(crate) host: Arc<dyn Host>,
    /// The log's last index at this process's start.
    pub(crate) replays_to: Option<u64>,
}

impl StateMachine {
    /// Applies one entry and publishes its events. The outcomes return to `Consensus::write`.
    fn apply_entry(
        &self,
        into: &mut Replicated,
        entry: &LogEntry,
    ) -> Result<ApplyResult, StorageError> {
        let result = into.apply(entry).map_err(|error| {
            // This version is too old for the cluster's format.
            if let Some(unreadable) = Unreadable::behind(&error) {
                self.host.stop(&unreadable.to_string());
            }
            failed(ErrorSubject::Apply(entry.log_id), ErrorVerb::Read, &error)
        })?;
        #[cfg(feature = "test-util")]
        crate::AppliedEntry::record(entry);
        if let EntryPayload::Membership(_) = entry.payload {
            let membership = &into.applied.membership;
            self.directory.lock().on_applied(membership.into());
        }
        let index = entry.log_id.index;
        let outcomes = result.map(|result| {
            let applied = result?;
            let is_replay = Some(index) <= self.replays_to;
            self.host.applied(index, applied.events, is_replay);
            Ok(applied.outcomes)
        });
        self.hashes.applied(index, || into.state.hash());
        Ok(ApplyResult { outcomes })
    }
}

fn failed(
    subject: ErrorSubject<epoch_core::NodeId>,
    verb: ErrorVerb,
    error: &(impl std::error::Error + 'static),
) -> StorageError {
    StorageIOError::new(subject, verb, AnyError::new(error)).into()
}

fn not_written(error: &(impl std::error::Error + 'static)) -> StorageError {
    failed(ErrorSubject::Snapshot(None), ErrorVerb::Write, error)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        let applied = self.state.applied();
        Ok((applied.last_log_id, applied.membership))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ApplyResult>, StorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // On a leader, these entries may not be on disk yet.
        let entries: Vec<_> = entries.into_iter().collect();
        let last = entries.last().map(|entry| entry.log_id);
        plant!(AppliedBeforeFlush, self.log.wait_until_flushed(last).await => ());
        let mut results = Vec::with_capacity(entries.len());
        let mut begun = clock::boot();
        for entry in &entries {
            // Yield from time to time, because a node that catches up gets thousands of entries at
            // once.
            if !results.is_empty() && clock::boot() >= begun + APPLY_SLICE {
                tokio::task::yield_now().await;
                begun = clock::boot();
            }
            results.push(self.apply_entry(&mut self.state.write(), entry)?);
        }
        Ok(results)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        // The frozen state is a cheap copy, so applying continues while it is written.
        let background = self.background.clone();
        let snapshots = self.snapshots.clone();
        let writing = self
            .background
            .run(&self.state, move |frozen, state_cache, pace| {
                // Save the state cache first. The cache is a chain of changes on top of a snapshot.
                // Changes from before the new snapshot must not enter the new chain, and the old chain
                // needs them in case writing the snapshot fails.
                background.save(&frozen, &snapshots, state_cache, pace);
                snapshots.write(&frozen.state, &frozen.applied, pace)
            });
        SnapshotBuilder(Some(writing))
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<StoredSnapshot>, StorageError> {
        // Snapshots arrive as whole files on the peer listener, never in openraft's chunks.
        let error = std::io::Error::from(std::io::ErrorKind::Unsupported);
        Err(not_written(&error))
    }

    async fn install_snapshot(
        &mut self,
        meta: &RaftSnapshotMeta,
        snapshot: Box<StoredSnapshot>,
    ) -> Result<(), StorageError> {
        let subject = || ErrorSubject::Snapshot(Some(meta.signature()));
        let loaded =
            crate::os::blocking(move || snapshot.load().map_err(SnapshotError::Read)).await;
        let (state, applied) = loaded
            .map_err(|error| failed(subject(), ErrorVerb::Read, &error))?
            .map_err(|error| failed(subject(), ErrorVerb::Read, &error))?;
        let index = applied.index().unwrap_or(0);
        let state =
            plant!(SnapshotWithoutQueue, state => crate::planted::without_queues(state, index));
        self.hashes.clear();
        let membership = &applied.membership;
        self.directory.lock().on_applied(membership.into());
        let replaced = self
            .state
            .install(state, applied, |new| self.host.skipped_to(index, new));
        // Dropping a large state is slow, and nothing has to wait for it.
        crate::os::blocking(move || drop(replaced));
        tracing::info!(index, "snapshot installed");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError> {
        Ok(self.snapshots.newest().map(Snapshot::from))
    }
}

/// A snapshot that the background thread is writing.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder(Option<oneshot::Receiver<Result<StoredSnapshot, SnapshotError>>>);

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError> {
        let twice = || not_written(&std::io::Error::other("a snapshot is built once"));
        let written = self.0.take().ok_or_else(twice)?.await;
        let written = written.map_err(|error| not_written(&error))?;
        Ok(written.map_err(|error| not_written(&error))?.into())
    }
}
