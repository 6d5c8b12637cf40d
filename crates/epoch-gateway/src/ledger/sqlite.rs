//! Group commit: one thread owns the SQLite ledger, and all waiting operations share one
//! transaction and one flush.
//!
//! **Invariant:** no operation's result is returned before its whole batch has committed. If one
//! operation or the commit fails, every job of the batch gets the error. Otherwise the gate could
//! send a call whose record is then rolled back.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use epoch_guard::ledger::OUTCOME_BYTES_MAX;
use epoch_guard::sqlite::{GuardError, LedgerBatch, SqliteLedger};
use epoch_os::clock::unix_ms;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::error::{CommitError, LedgerError, Result};
use super::file::{LedgerFile, OpenError};

/// The most jobs in one batch, which bounds how long other processes wait for the file.
const BATCH_MAX: usize = 256;
/// The most queued jobs. Beyond this, the disk is not keeping up, and further operations fail at
/// once.
const QUEUED_MAX: usize = 16_384;
/// The time-out for a job, in case the disk hangs. It is more than twice the time that SQLite waits
/// for a lock.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);

/// The handle by which tasks queue jobs for the ledger's thread.
pub(crate) struct Committer {
    jobs: mpsc::Sender<Job>,
    /// The ledger's file. `None` in the simulation, which runs the jobs itself.
    file: Option<LedgerFile>,
    /// Whether a write has failed since the last probe began.
    has_failed: AtomicBool,
}

/// What a job does within the batch's transaction.
pub(crate) trait Operation<T>:
    FnOnce(&mut LedgerBatch<'_>) -> Result<T, GuardError> + Send + 'static
{
}
impl<T, F> Operation<T> for F where
    F: FnOnce(&mut LedgerBatch<'_>) -> Result<T, GuardError> + Send + 'static
{
}

pub(crate) struct Job {
    /// Whether the batch needs SQLite's write lock.
    writes: bool,
    /// The job's operation. `None` requests [`Committer::merge_wal`] instead.
    pub(crate) operation: Option<Box<dyn Operation<()>>>,
    pub(crate) committed: oneshot::Sender<Result<(), CommitError>>,
}

impl Committer {
    /// Creates a committer that has no thread. The caller must itself commit the jobs in the
    /// returned queue.
    pub(crate) fn with_queue() -> (Self, mpsc::Receiver<Job>) {
        let (jobs, queue) = mpsc::channel(QUEUED_MAX);
        let committer = Self {
            jobs,
            file: None,
            has_failed: AtomicBool::new(false),
        };
        (committer, queue)
    }

    pub(super) async fn open(path: &Path) -> Result<Self, OpenError> {
        let (file, ledger) = LedgerFile::open(path).await?;
        tracing::info!(?path, "the ledger is open");
        // Closing any descriptor of a file drops all POSIX locks that the process has on it. SQLite
        // takes none on the -wal file, so that one is safe to open a second time.
        let turn = File::open(format!("{}-wal", path.canonicalize()?.display()))?;
        let (mut committer, queue) = Self::with_queue();
        committer.file = Some(file.clone());
        std::thread::Builder::new()
            .name("ledger".into())
            .spawn(move || commit_jobs(queue, &file, ledger, &turn))?;
        Ok(committer)
    }

    /// Tests whether the ledger can commit. After a failed write, the probe writes more data than
    /// any call does, because a nearly full disk may still have room for a small write.
    pub(super) async fn probe(&self) -> Result<()> {
        let has_failed = self.has_failed.swap(false, Ordering::Relaxed);
        let bytes = if has_failed { 2 * OUTCOME_BYTES_MAX } else { 1 };
        self.write(move |batch| batch.probe(bytes)).await?;
        self.file.as_ref().map_or(Ok(()), LedgerFile::ensure_room)
    }

    pub(super) async fn read<T: Send + 'static>(&self, operation: impl Operation<T>) -> Result<T> {
        self.run(false, operation).await
    }

    pub(super) async fn write<T: Send + 'static>(&self, operation: impl Operation<T>) -> Result<T> {
        let result = self.run(true, operation).await;
        self.has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
        result
    }

    async fn run<T: Send + 'static>(
        &self,
        writes: bool,
        operation: impl Operation<T>,
    ) -> Result<T> {
        // The value is ready before the commit, and waits in this channel until after it.
        let (sender, value) = oneshot::channel();
        let operation = |batch: &mut LedgerBatch<'_>| {
            let uncommitted = operation(batch)?;
            drop(sender.send(uncommitted));
            Ok(())
        };
        self.submit(writes, Some(Box::new(operation))).await?;
        Ok(value.await?)
    }

    /// Moves the write-ahead log into the file, so that a copy of the file alone is complete.
    pub(crate) async fn merge_wal(&self) -> Result<()> {
        self.submit(false, None).await
    }

    async fn submit(&self, writes: bool, operation: Option<Box<dyn Operation<()>>>) -> Result<()> {
        let (committed, commit) = oneshot::channel();
        let job = Job {
            writes,
            operation,
            committed,
        };
        if self.jobs.try_send(job).is_err() {
            return Err(LedgerError::QueueFull);
        }
        match timeout(ANSWER_WITHIN, commit).await {
            Ok(reply) => reply?.map_err(LedgerError::Commit),
            // The job is still queued or running, so it may yet commit.
            Err(elapsed) => Err(LedgerError::MayHaveCommitted(elapsed.into())),
        }
    }
}

/// The ledger's thread. It ends when the [`Committer`] is dropped.
fn commit_jobs(
    mut queue: mpsc::Receiver<Job>,
    file: &LedgerFile,
    mut ledger: SqliteLedger,
    turn: &File,
) {
    let mut jobs = Vec::new();
    while queue.blocking_recv_many(&mut jobs, BATCH_MAX) > 0 {
        let result = if file.is_in_place() {
            let committed = commit(&mut ledger, turn, &mut jobs);
            committed.map_err(|error| CommitError::Sqlite(Arc::new(error)))
        } else {
            Err(CommitError::FileLost)
        };
        for job in jobs.drain(..) {
            drop(job.committed.send(result.clone()));
        }
    }
}

/// Runs the jobs in one transaction, in their order.
fn commit(ledger: &mut SqliteLedger, turn: &File, jobs: &mut [Job]) -> Result<(), GuardError> {
    if jobs.iter().any(|job| job.operation.is_none()) {
        ledger.checkpoint()?;
    }
    let writes = jobs.iter().any(|job| job.writes);
    // Take turns with other processes: whichever holds the file lock on `turn` gets SQLite's write
    // lock next. SQLite itself only polls for its lock, so a busy process would starve the others.
    // The lock on `turn` is only for fairness, so its errors are ignored.
    if writes {
        drop(turn.lock());
    }
    let batch = ledger.batch(writes, unix_ms);
    drop(turn.unlock());
    let mut batch = batch?;
    for operation in jobs.iter_mut().filter_map(|job| job.operation.take()) {
        operation(&mut batch)?;
    }
    batch.commit()
}
