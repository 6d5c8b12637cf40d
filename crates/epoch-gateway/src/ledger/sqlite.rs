//! The thread that owns the SQLite ledger. All operations that are waiting share one commit.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use epoch_guard::ledger::OUTCOME_BYTES_MAX;
use epoch_guard::sqlite::{GuardError, LedgerBatch, SqliteLedger};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::MayHaveCommitted;
use super::file::LedgerFile;
use crate::clock::wall_ms;

/// Bounds how long other processes wait for the file.
const BATCH_MAX: usize = 256;
/// Beyond this, the disk is not keeping up, and further operations fail at once.
const QUEUED_MAX: usize = 16_384;
/// For a disk that hangs. It is above two of SQLite's waits for a lock.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);

pub(crate) struct Committer {
    jobs: mpsc::Sender<Job>,
    /// `None` in the simulation, which runs the jobs itself.
    file: Option<LedgerFile>,
    /// Whether a write has failed since the last probe began.
    has_failed: AtomicBool,
}

pub(crate) trait Operation<T>:
    FnOnce(&mut LedgerBatch<'_>) -> Result<T, GuardError> + Send + 'static
{
}
impl<T, F> Operation<T> for F where
    F: FnOnce(&mut LedgerBatch<'_>) -> Result<T, GuardError> + Send + 'static
{
}

pub(crate) struct Job {
    writes: bool,
    /// `None` asks for a checkpoint.
    pub(crate) operation: Option<Box<dyn Operation<()>>>,
    pub(crate) committed: oneshot::Sender<Result<(), String>>,
}

impl Committer {
    /// Whoever has the queue commits the jobs.
    pub(crate) fn with_queue() -> (Self, mpsc::Receiver<Job>) {
        let (jobs, queue) = mpsc::channel(QUEUED_MAX);
        (
            Self {
                jobs,
                file: None,
                has_failed: AtomicBool::new(false),
            },
            queue,
        )
    }

    pub(super) async fn open(path: &Path, may_create: bool) -> Result<Self> {
        let (file, mut ledger) = LedgerFile::open(path, may_create).await?;
        tracing::info!(?path, "the ledger is open");
        // SQLite takes no locks on this file, so closing it drops none.
        let turn = File::open(format!("{}-wal", path.canonicalize()?.display()))?;
        let (mut committer, mut queue) = Self::with_queue();
        committer.file = Some(file.clone());
        let work = move || {
            let mut jobs = Vec::new();
            while queue.blocking_recv_many(&mut jobs, BATCH_MAX) > 0 {
                let result = match file.is_in_place() {
                    true => commit(&mut ledger, &turn, &mut jobs)
                        .map_err(|it| epoch_core::error_chain(&it)),
                    false => Err(
                        "its file was deleted or replaced, or is empty; the gateway needs a restart".into(),
                    ),
                };
                for job in jobs.drain(..) {
                    drop(job.committed.send(result.clone()));
                }
            }
        };
        std::thread::Builder::new()
            .name("ledger".into())
            .spawn(work)?;
        Ok(committer)
    }

    /// After a failed write, it writes more than any call, since a small write may still fit.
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
        let (keep, value) = oneshot::channel();
        let operation =
            |batch: &mut LedgerBatch<'_>| operation(batch).map(|it| drop(keep.send(it)));
        self.submit(writes, Some(Box::new(operation))).await?;
        Ok(value.await?)
    }

    pub(crate) async fn checkpoint(&self) -> Result<()> {
        self.submit(false, None).await
    }

    async fn submit(&self, writes: bool, operation: Option<Box<dyn Operation<()>>>) -> Result<()> {
        let (committed, commit) = oneshot::channel();
        let job = Job {
            writes,
            operation,
            committed,
        };
        ensure!(self.jobs.try_send(job).is_ok(), "its disk is too slow");
        let result = timeout(ANSWER_WITHIN, commit)
            .await
            .context(MayHaveCommitted)??;
        result.map_err(|cause| anyhow!(cause))
    }
}

fn commit(ledger: &mut SqliteLedger, turn: &File, jobs: &mut [Job]) -> Result<(), GuardError> {
    if jobs.iter().any(|job| job.operation.is_none()) {
        ledger.checkpoint()?;
    }
    let writes = jobs.iter().any(|job| job.writes);
    // SQLite's waiters poll, so a busy process would starve the others. The one that holds `turn` is
    // next. This is only for fairness, so its errors do not matter.
    drop(writes.then(|| turn.lock()));
    let batch = ledger.batch(writes, wall_ms);
    drop(turn.unlock());
    let mut batch = batch?;
    for operation in jobs.iter_mut().filter_map(|job| job.operation.take()) {
        operation(&mut batch)?;
    }
    batch.commit()
}
