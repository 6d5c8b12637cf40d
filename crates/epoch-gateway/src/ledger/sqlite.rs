//! The thread that owns the SQLite ledger. All operations that are waiting share one commit.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use epoch_guard::sqlite::{GuardError, LedgerBatch, SqliteLedger};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::MayHaveCommitted;
use crate::clock::{uptime, wall_ms};

/// Bounds how long other processes wait for the file.
const BATCH_MAX: usize = 256;
/// Beyond this, the disk is not keeping up, and further operations fail at once.
const QUEUED_MAX: usize = 16_384;
/// For a disk that hangs. It is above two of SQLite's waits for a lock.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);

pub(crate) struct Committer(mpsc::Sender<Job>);

pub(super) trait Operation<T>:
    FnOnce(&mut LedgerBatch<'_>) -> Result<T, GuardError> + Send + 'static
{
}
impl<T, F> Operation<T> for F where
    F: FnOnce(&mut LedgerBatch<'_>) -> Result<T, GuardError> + Send + 'static
{
}

struct Job {
    writes: bool,
    /// `None` asks for a checkpoint.
    operation: Option<Box<dyn Operation<()>>>,
    committed: oneshot::Sender<Result<(), String>>,
}

impl Committer {
    pub(super) async fn open(path: &Path, may_create: bool) -> Result<Self> {
        if !path.exists() {
            ensure!(
                may_create,
                "there is no such file; give the gateway's --ledger or --config"
            );
            fs::create_dir_all(path.parent().unwrap_or(path))?;
            // It holds the upstream's answers.
            File::options()
                .append(true)
                .create(true)
                .mode(0o600)
                .open(path)?;
        }
        let until = uptime() + Duration::from_secs(5);
        let mut ledger = loop {
            match SqliteLedger::open(path) {
                // SQLite does not wait for another process that switches a new file to WAL.
                Err(GuardError::Locked { .. }) if uptime() < until => {
                    sleep(Duration::from_millis(20)).await
                }
                opened => break opened?,
            }
        };
        tracing::info!(?path, "the ledger is open");
        // SQLite takes no locks on this file, so closing it drops none.
        let turn = File::open(format!("{}-wal", path.canonicalize()?.display()))?;
        let (path, inode) = (path.to_owned(), path.metadata()?.ino());
        let (sender, mut queue) = mpsc::channel::<Job>(QUEUED_MAX);
        let work = move || {
            let mut jobs = Vec::new();
            while queue.blocking_recv_many(&mut jobs, BATCH_MAX) > 0 {
                // Other processes would open the new file, and see none of this one's fences.
                let result = match path.metadata().is_ok_and(|it| it.ino() == inode) {
                    true => commit(&mut ledger, &turn, &mut jobs)
                        .map_err(|it| epoch_core::error_chain(&it)),
                    false => Err(
                        "its file was deleted or replaced, so the gateway needs a restart".into(),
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
        Ok(Self(sender))
    }

    pub(super) async fn read<T: Send + 'static>(&self, operation: impl Operation<T>) -> Result<T> {
        self.run(false, operation).await
    }

    pub(super) async fn write<T: Send + 'static>(&self, operation: impl Operation<T>) -> Result<T> {
        self.run(true, operation).await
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
        ensure!(self.0.try_send(job).is_ok(), "its disk is too slow");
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
