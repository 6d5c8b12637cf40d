//! openraft's log storage, on top of `epochd_store::Log`.
//!
//! Invariant: persist, then answer. A node acknowledges an entry or grants a vote only after the
//! flush, and a failed write ends the process. Otherwise a crash could erase what a quorum has
//! counted.
//!
//! A leader's own batches are reported to openraft as flushed at once. openraft replicates an entry
//! only after its append has returned, so each write would otherwise wait for two flushes in a row.
//! The invariant holds, because applying (`state/machine.rs`) and the commit index that followers
//! get (`log_status.rs`) wait for the real flush. A membership change takes effect when it is
//! appended, so it gets no such shortcut.
//!
//! Writes block on the disk, so one thread owns the log and runs them in order. Reads bypass that
//! thread.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use epoch_core::{NodeId, error_chain};
use epochd_store::{Log, LogReader, LogWriteError};
use openraft::entry::RaftPayload as _;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    AnyError, ErrorSubject, ErrorVerb, LogState, OptionalSend, RaftLogReader, StorageIOError,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::os::{self, Worker};
use crate::storage::log_status::LogStatus;
use crate::timing::{DISK_FULL_PAUSE, UPKEEP_INTERVAL};
use crate::type_config::{LogEntry, TypeConfig};
use crate::types::{DiskPosition, LogId, NOBODY, StorageError, Vote, without_own_leadership};
use crate::wire::{self, Wire};
use crate::{Host, clock, drills, plant};

/// The most bytes that are read for one append to a follower. On a slow network a message takes a
/// while, and progress shows only after each message.
const READ_BYTES_MAX: u64 = 1 << 20;

/// The log of this node.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    me: NodeId,
    jobs: Arc<Worker<Log>>,
    reader: LogReader,
    was_new: bool,
    /// The commit index that is yet to be stored. It is passed to the log with the next job. The log
    /// writes it only along with a flush, so waking the log's thread just for this would gain nothing.
    committed: Option<Bytes>,
    /// The leader's own entries that are not on disk yet. Replication reads them from here.
    unflushed: Arc<Mutex<VecDeque<LogEntry>>>,
    pub(crate) status: LogStatus,
    host: Arc<dyn Host>,
}

impl LogStore {
    /// Starts the thread that owns `log`, and its two helper threads. Fails if the vote or the last
    /// entry cannot be read.
    pub(crate) fn new(log: Log, me: NodeId, host: Arc<dyn Host>) -> Result<Self, StorageError> {
        let reader = log.reader();
        let vote: Option<Vote> = decode_stored(log.vote(), ErrorSubject::Vote)?;
        let status = LogStatus::default();
        status.position.send_replace(DiskPosition {
            vote: vote.map(|vote| *vote.leader_id()),
            last: log_state(&reader)?.last_log_id,
        });
        let was_new = log.vote().is_none() && log.last_index().is_none() && log.purged().is_none();
        let marks = log.mark_syncer();
        let filler = log.zero_filler();
        let jobs = Arc::new(Worker::start(log, || ()));
        let syncer_host = Arc::clone(&host);
        let filler_host = Arc::clone(&host);
        os::spawn_helper(move || sync_marks(&marks, &*syncer_host));
        os::spawn_helper(move || fill_ahead(&filler, &*filler_host));
        Ok(Self {
            me,
            jobs,
            reader,
            was_new,
            committed: None,
            unflushed: Arc::default(),
            status,
            host,
        })
    }

    /// Whether the log was empty when it was opened.
    pub(crate) fn was_new(&self) -> bool {
        self.was_new
    }

    /// Makes the log continue after `state`, unless it already reaches that far.
    ///
    /// This repairs a crash between storing a received snapshot and truncating the log. Entries
    /// after the snapshot's index are then from earlier leaders, and were never committed. openraft
    /// treats them as gone, yet would read the membership from them and append after them.
    pub(crate) async fn continue_after(&mut self, state: LogId) -> Result<(), StorageError> {
        if self.status.on_disk().last >= Some(state) {
            return Ok(());
        }
        let next = LogId::new(state.leader_id, state.index.saturating_add(1));
        self.truncate(next).await?;
        self.purge(state).await
    }

    /// Refreshes the position after entries were removed.
    fn refresh_position(&self) -> Result<(), StorageError> {
        let last = log_state(&self.reader)?.last_log_id;
        self.status
            .position
            .send_modify(|position| position.last = last);
        Ok(())
    }

    /// Queues `work` for the log's thread, which passes the result to `then`.
    fn enqueue<T>(
        &mut self,
        work: impl FnOnce(&mut Log) -> Result<T, LogWriteError> + Send + 'static,
        then: impl FnOnce(Result<T, LogWriteError>) + Send + 'static,
    ) {
        let committed = self.committed.take();
        let status = self.status.clone();
        status.flushes().on_queued(clock::boot());
        self.jobs.send(move |log| {
            let marked = committed.map_or(Ok(()), |committed| log.save_committed(committed));
            let result = marked.and_then(|()| work(log));
            status.flushes().on_done(clock::boot());
            then(result);
        });
    }

    /// Runs `work` on the log's thread, and waits for its result.
    async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Log) -> Result<T, LogWriteError> + Send + 'static,
    ) -> Result<T, AnyError> {
        let (done, result) = oneshot::channel();
        // The receiver is gone only if openraft has stopped.
        self.enqueue(work, |result| drop(done.send(result)));
        let result = result.await.map_err(|_ended| ended())?;
        result.map_err(|error| AnyError::new(&error))
    }

    /// The job that appends and flushes `entries`.
    fn append_job(
        &self,
        entries: &[LogEntry],
    ) -> Result<impl FnOnce(&mut Log) -> Result<(), LogWriteError> + use<>, AnyError> {
        let encoded = entries
            .iter()
            .map(|entry| Ok((entry.log_id.index, encode(entry)?)));
        let encoded = encoded.collect::<Result<Vec<_>, AnyError>>()?;
        let status = self.status.clone();
        let host = Arc::clone(&self.host);
        let last = entries.last().map(|entry| entry.log_id);
        Ok(move |log: &mut Log| {
            drills::delay_flush();
            log.append(&encoded)?;
            let took = status.flushes().on_flushed(clock::boot());
            host.flushed(took);
            status
                .position
                .send_modify(|position| position.last = last.or(position.last));
            Ok(())
        })
    }

    fn leads(&self) -> bool {
        let vote = *self.status.vote.borrow();
        vote.is_some_and(|vote| vote.is_committed() && vote.leader_id().node_id == self.me)
    }

    fn read(&self, range: Range<u64>, bytes_max: u64) -> Result<Vec<LogEntry>, StorageError> {
        // Copy the unflushed entries before reading the log: an entry leaves this list only after
        // the reader has it.
        let unflushed = self.unflushed.lock().clone();
        let first_unflushed = unflushed
            .front()
            .map_or(u64::MAX, |entry| entry.log_id.index);
        let stored = range.start..range.end.min(first_unflushed).max(range.start);
        let mut entries = read_entries(&self.reader, stored, bytes_max)?;
        let next = entries
            .last()
            .map_or(range.start, |entry| entry.log_id.index + 1);
        if next >= first_unflushed {
            let is_wanted = |entry: &LogEntry| (next..range.end).contains(&entry.log_id.index);
            entries.extend(unflushed.into_iter().filter(is_wanted));
        }
        Ok(entries)
    }
}

fn encode(value: &impl Wire) -> Result<Bytes, AnyError> {
    wire::encode(value).map_err(|error| AnyError::new(&error))
}

fn decode<T: Wire>(bytes: &[u8]) -> Result<T, AnyError> {
    wire::decode(bytes).map_err(|error| AnyError::new(&error))
}

fn ended() -> AnyError {
    AnyError::error("the log's thread has ended")
}

/// Syncs the log's mark about once a second. The mark is the file that names the log's last flushed
/// frame. Syncing it here means that a flush of the log does not have to sync it too.
fn sync_marks(marks: &epochd_store::MarkSyncer, host: &dyn Host) {
    loop {
        thread::sleep(UPKEEP_INTERVAL);
        if let Err(error) = marks.sync() {
            host.stop(&format!("the log's mark cannot be synced: {error}"));
        }
    }
}

/// Fills the file with zeros beyond the log's end, so that a flush does not make the file grow.
fn fill_ahead(filler: &epochd_store::ZeroFiller, host: &dyn Host) {
    while filler.wait_until_due() {
        match filler.fill() {
            Ok(true) => {}
            Ok(false) => thread::sleep(DISK_FULL_PAUSE),
            Err(error) => host.stop(&format!("the log cannot be filled ahead: {error}")),
        }
    }
}

fn failed(subject: ErrorSubject<NodeId>, verb: ErrorVerb, error: AnyError) -> StorageError {
    StorageIOError::new(subject, verb, error).into()
}

fn decode_stored<T: Wire>(
    bytes: Option<Bytes>,
    subject: ErrorSubject<NodeId>,
) -> Result<Option<T>, StorageError> {
    let value = bytes.map(|bytes| decode(&bytes)).transpose();
    value.map_err(|error| failed(subject, ErrorVerb::Read, error))
}

fn log_state(reader: &LogReader) -> Result<LogState<TypeConfig>, StorageError> {
    let purged = reader.purged().map(|purged| purged.log_id);
    let last_purged_log_id = decode_stored(purged, ErrorSubject::Logs)?;
    let last = match reader.last_index() {
        None => None,
        Some(last) => read_entries(reader, last..last.saturating_add(1), u64::MAX)?
            .pop()
            .map(|entry| entry.log_id),
    };
    Ok(LogState {
        last_purged_log_id,
        last_log_id: last.or(last_purged_log_id),
    })
}

fn read_entries(
    reader: &LogReader,
    range: Range<u64>,
    bytes_max: u64,
) -> Result<Vec<LogEntry>, StorageError> {
    let failed = |error| failed(ErrorSubject::Logs, ErrorVerb::Read, error);
    let found = reader
        .read(range, bytes_max)
        .map_err(|error| failed(AnyError::new(&error)))?;
    found
        .iter()
        .map(|(_, bytes)| decode(bytes).map_err(failed))
        .collect()
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start..end, u64::MAX)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<LogEntry>, StorageError> {
        self.read(start..end, READ_BYTES_MAX)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        log_state(&self.reader)
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let failed = |error| failed(ErrorSubject::Vote, ErrorVerb::Write, error);
        self.status.vote.send_replace(Some(*vote));
        // Two changes need no flush, because no peer relies on them: marking the stored vote as
        // committed, and the vote for `NOBODY` that ends a leadership.
        let id = *vote.leader_id();
        let is_stored = self.status.on_disk().vote == Some(id);
        if plant!(LeaderWithoutElection, is_stored => false) || id.node_id == NOBODY {
            return Ok(());
        }
        let bytes = encode(vote).map_err(failed)?;
        let status = self.status.clone();
        let saving = self.run(move |log| {
            drills::delay_flush();
            log.save_vote(bytes)?;
            status.flushes().on_flushed(clock::boot());
            status
                .position
                .send_modify(|position| position.vote = Some(id));
            Ok(())
        });
        saving.await.map_err(failed)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        let failed = |error| failed(ErrorSubject::Vote, ErrorVerb::Read, error);
        let bytes = self.run(|log| Ok(log.vote())).await.map_err(failed)?;
        let vote = decode_stored(bytes, ErrorSubject::Vote)?;
        // If the stored vote is for this node, clear its `committed` flag. Otherwise a restarted leader
        // would resume its leadership without an election.
        let vote = vote.map(|vote| without_own_leadership(vote, self.me));
        self.status.vote.send_replace(vote);
        Ok(vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        let failed = |error| failed(ErrorSubject::Logs, ErrorVerb::Write, error);
        self.status.raft_committed.send_replace(committed);
        if let Some(committed) = committed {
            self.committed = Some(encode(&committed).map_err(failed)?);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        let failed = |error| failed(ErrorSubject::Logs, ErrorVerb::Read, error);
        let bytes = self.run(|log| Ok(log.committed())).await.map_err(failed)?;
        decode_stored(bytes, ErrorSubject::Logs)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let failed = |error| failed(ErrorSubject::Logs, ErrorVerb::Write, error);
        let entries: Vec<_> = entries.into_iter().collect();
        let append_job = self.append_job(&entries).map_err(failed)?;
        // A membership change waits for the flush: openraft accepts the next change as soon as it
        // counts this one as committed, so this one must really be on disk.
        let changes_members = entries.iter().any(|entry| entry.get_membership().is_some());
        if self.leads() && !changes_members {
            let unflushed = Arc::clone(&self.unflushed);
            let count = entries.len();
            let host = Arc::clone(&self.host);
            unflushed.lock().extend(entries);
            self.enqueue(append_job, move |result| match result {
                Ok(()) => drop(unflushed.lock().drain(..count)),
                Err(why) => host.stop(&format!("the log cannot be written: {}", error_chain(&why))),
            });
        } else {
            self.run(append_job).await.map_err(failed)?;
        }
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let failed = |error| failed(ErrorSubject::Log(log_id), ErrorVerb::Delete, error);
        self.run(move |log| log.truncate_from(log_id.index))
            .await
            .map_err(failed)?;
        self.refresh_position()
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let failed = |error| failed(ErrorSubject::Log(log_id), ErrorVerb::Delete, error);
        let bytes = encode(&log_id).map_err(failed)?;
        let purging = self.run(move |log| log.purge_to(log_id.index, bytes));
        let deleted = purging.await.map_err(failed)?;
        // Close the deleted files in the background, so that no append or vote waits until the disk
        // has freed their space.
        os::drop_in_background(deleted);
        tracing::info!(index = log_id.index, "log purged");
        self.refresh_position()
    }
}

#[cfg(test)]
mod tests;
