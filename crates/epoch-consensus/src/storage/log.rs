//! openraft's log storage, on top of `epoch_store::Log`.
//!
//! Writes block on the disk, so one thread owns the log and runs them in order. Reads bypass that
//! thread. No write returns before its flush.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use epoch_core::NodeId;
use epoch_store::{Log, LogReader};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    AnyError, ErrorSubject, ErrorVerb, LogState, OptionalSend, RaftLogReader, StorageIOError,
};
use serde::de::DeserializeOwned;
use tokio::sync::{oneshot, watch};

use crate::os::{self, Worker};
use crate::timing::{DISK_FULL_PAUSE, UPKEEP_INTERVAL};
use crate::types::{
    DiskPosition, LogEntry, LogId, StorageError, TypeConfig, Vote, decode, encode,
    without_own_leadership,
};
use crate::{Host, clock, drills};

/// Bytes read for one append to a follower. Bounded because on a slow network a message takes a
/// while, and progress shows only after each.
const READ_BYTES_MAX: u64 = 1 << 20;

/// The log of this node.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    me: NodeId,
    jobs: Arc<Worker<Log>>,
    reader: LogReader,
    was_new: bool,
    /// A committed mark that goes to the log with the next job. It is only written with a flush, so
    /// it is not worth waking the thread for.
    committed: Option<Bytes>,
    /// The vote and the last log id (or else the purge point) on disk.
    position: watch::Sender<DiskPosition>,
    host: Arc<dyn Host>,
}

impl LogStore {
    /// Starts the thread that owns `log`, and its two helper threads. Fails if the vote or the last
    /// entry cannot be read.
    pub(crate) fn new(log: Log, me: NodeId, host: Arc<dyn Host>) -> Result<Self, StorageError> {
        let reader = log.reader();
        let vote: Option<Vote> = decode_stored(log.vote(), ErrorSubject::Vote)?;
        let position = DiskPosition {
            vote: vote.map(|vote| *vote.leader_id()),
            last: log_state(&reader)?.last_log_id,
        };
        let was_new = log.vote().is_none() && log.last_index().is_none() && log.purged().is_none();
        let marks = log.mark_syncer();
        let filler = log.zero_filler();
        let jobs = Arc::new(Worker::start(log, || ()));
        let (of_marks, of_filler) = (Arc::clone(&host), Arc::clone(&host));
        os::spawn_helper(move || sync_marks(&marks, &*of_marks));
        os::spawn_helper(move || fill_ahead(&filler, &*of_filler));
        Ok(Self {
            me,
            jobs,
            reader,
            was_new,
            committed: None,
            position: watch::Sender::new(position),
            host,
        })
    }

    /// Whether the log was empty when it was opened.
    pub(crate) fn was_new(&self) -> bool {
        self.was_new
    }

    pub(crate) fn position(&self) -> watch::Receiver<DiskPosition> {
        self.position.subscribe()
    }

    /// Makes the log continue after `state`, unless it already reaches that far.
    ///
    /// This repairs a crash between storing a received snapshot and truncating the log. Entries
    /// after the snapshot's index are then from earlier leaders, and were never committed. openraft
    /// treats them as gone, yet would read the membership from them and append after them.
    pub(crate) async fn continue_after(&mut self, state: LogId) -> Result<(), StorageError> {
        if self.position.borrow().last >= Some(state) {
            return Ok(());
        }
        let next = LogId::new(state.leader_id, state.index.saturating_add(1));
        self.truncate(next).await?;
        self.purge(state).await
    }

    /// Refreshes the position after entries were removed.
    fn refresh_position(&self) -> Result<(), StorageError> {
        let last = log_state(&self.reader)?.last_log_id;
        self.position.send_modify(|position| position.last = last);
        Ok(())
    }

    async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Log) -> Result<T, epoch_store::LogWriteError> + Send + 'static,
    ) -> Result<T, AnyError> {
        let (done, result) = oneshot::channel();
        let committed = self.committed.take();
        self.jobs.send(move |log| {
            let marked = committed.map_or(Ok(()), |committed| log.save_committed(committed));
            // The receiver is gone only if openraft has stopped.
            drop(done.send(marked.and_then(|()| work(log))));
        });
        result
            .await
            .map_err(|_ended| ended())?
            .map_err(|error| AnyError::new(&error))
    }
}

fn ended() -> AnyError {
    AnyError::error("the log's thread has ended")
}

/// Syncs the log's mark about once a second, so that no flush has to.
fn sync_marks(marks: &epoch_store::MarkSyncer, host: &dyn Host) {
    loop {
        thread::sleep(UPKEEP_INTERVAL);
        if let Err(error) = marks.sync() {
            host.stop(&format!("the log's mark cannot be synced: {error}"));
        }
    }
}

/// Keeps zeros ahead of the log's end, so that a flush does not make the file grow.
fn fill_ahead(filler: &epoch_store::ZeroFiller, host: &dyn Host) {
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

fn decode_stored<T: DeserializeOwned>(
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
    range: std::ops::Range<u64>,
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
        read_entries(&self.reader, start..end, u64::MAX)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<LogEntry>, StorageError> {
        read_entries(&self.reader, start..end, READ_BYTES_MAX)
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
        let bytes = encode(vote).map_err(failed)?;
        self.run(move |log| {
            drills::delay_flush();
            log.save_vote(bytes)
        })
        .await
        .map_err(failed)?;
        let vote = Some(*vote.leader_id());
        self.position.send_modify(|position| position.vote = vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        let failed = |error| failed(ErrorSubject::Vote, ErrorVerb::Read, error);
        let bytes = self.run(|log| Ok(log.vote())).await.map_err(failed)?;
        let vote = decode_stored(bytes, ErrorSubject::Vote)?;
        // Otherwise a restarted leader would resume its leadership without an election.
        Ok(vote.map(|vote| without_own_leadership(vote, self.me)))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        let failed = |error| failed(ErrorSubject::Logs, ErrorVerb::Write, error);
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
        let mut last = None;
        let mut encoded = Vec::new();
        for entry in entries {
            last = Some(entry.log_id);
            encoded.push((entry.log_id.index, encode(&entry).map_err(failed)?));
        }
        let host = Arc::clone(&self.host);
        let flushing = self.run(move |log| {
            let begun = clock::boot();
            drills::delay_flush();
            log.append(&encoded)?;
            host.flushed(clock::boot().saturating_sub(begun));
            Ok(())
        });
        if let Err(error) = flushing.await {
            callback.log_io_completed(Err(io::Error::other(error.to_string())));
            return Err(failed(error));
        }
        if last.is_some() {
            self.position.send_modify(|position| position.last = last);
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
        self.run(move |log| log.purge_to(log_id.index, bytes))
            .await
            .map_err(failed)?;
        tracing::info!(index = log_id.index, "log purged");
        self.refresh_position()
    }
}

#[cfg(test)]
mod tests;
