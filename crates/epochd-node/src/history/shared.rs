//! This file holds what the history's tasks share: the store with its threads, the latest
//! checkpoints, and the problems to report.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use arc_swap::ArcSwap;
use epoch_proto::raft::HistoryFinding;
use epochd_consensus::{Worker, blocking};
use epochd_history::Block;
use epochd_store::history::History;
use epochd_store::recovery::StorePaths;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

use super::rollbacks::Rollbacks;
use crate::bootstrap::BootstrapFile;
use crate::config::HistorySettings;

/// The most threads that work on the history at once, besides its writer. A hanging disk cannot tie
/// up more than these.
const THREADS_MAX: usize = 6;

/// How many of the history's threads may run clients' searches.
const SEARCHES_MAX: usize = 2;

/// The history's disk counts as hanging after this long, which is far more than a working disk
/// takes.
pub(super) const HANGS_AFTER: Duration = Duration::from_secs(15);

/// A checkpoint with a majority's signatures.
#[derive(Debug, Clone, Default)]
pub(super) struct Signed {
    pub(super) size: u64,
    pub(super) note: String,
    pub(super) bundle_sequence: u64,
}

#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    pub(super) latest: watch::Sender<Signed>,
    /// The latest checkpoint that each witness has cosigned, keyed by the witness's number.
    pub(super) witnessed: watch::Sender<BTreeMap<usize, Signed>>,
    pub(super) wanted: Notify,
}

/// This node's copy of the history of grants.
#[derive(Debug)]
pub struct NodeHistory {
    /// The history's files. Work that waits for the disk must use [`Self::with_store`].
    pub store: Arc<History>,
    /// Limits the number of clients' searches that run at once, so that some threads remain for the
    /// node's own work.
    pub searches: Semaphore,
    pub(super) writer: Worker<Arc<History>>,
    /// This permit is held for the duration of each flush that [`Self::flush`] starts.
    flushing: Arc<Semaphore>,
    threads: Arc<Semaphore>,
    pub(super) origin: String,
    pub(super) data_dir: PathBuf,
    pub(super) settings: HistorySettings,
    pub(super) checkpoints: Checkpoints,
    pub(super) rollbacks: Rollbacks,
    /// The missing leaves that no peer could supply at the last try.
    pub(super) unavailable: ArcSwap<Vec<Range<u64>>>,
    /// The current findings, keyed by kind and by the number of their source, such as a witness.
    pub(super) findings: Mutex<BTreeMap<(&'static str, usize), HistoryFinding>>,
}

impl NodeHistory {
    pub(crate) fn new(
        paths: &StorePaths,
        bootstrap: &BootstrapFile,
        settings: &HistorySettings,
    ) -> Self {
        let fs = Arc::clone(&paths.fs);
        let store = Arc::new(History::new(
            fs,
            &paths.folder,
            bootstrap.incarnation,
            settings.bounds,
        ));
        Self {
            writer: Worker::start(Arc::clone(&store), || {}),
            store,
            searches: Semaphore::new(SEARCHES_MAX),
            flushing: Arc::new(Semaphore::new(1)),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            origin: epochd_history::origin(bootstrap.cluster_id, bootstrap.incarnation),
            data_dir: paths.folder.clone(),
            settings: settings.clone(),
            checkpoints: Checkpoints::default(),
            rollbacks: Rollbacks::load(paths),
            unavailable: ArcSwap::default(),
            findings: Mutex::default(),
        }
    }

    pub(crate) fn append(&self, blocks: Vec<Block>) {
        if self.store.append(blocks) {
            self.writer.send(|store| store.write());
        }
    }

    /// Blocks until all leaves are durable. If the history's disk hangs, this returns early, so
    /// that snapshots can go on.
    pub(crate) fn flush(&self) {
        // A simulation has one thread, which cannot wait for itself.
        if let Worker::Simulated(_) = self.writer {
            return self.store.flush();
        }
        let (running, ended) = mpsc::channel::<()>();
        let permit = Arc::clone(&self.flushing).try_acquire_owned();
        let is_hung = permit.is_err();
        self.writer.send(move |store| {
            store.flush();
            drop(permit);
            drop(running);
        });
        if !is_hung {
            let _ = ended.recv_timeout(HANGS_AFTER);
        }
    }

    /// Runs work that waits for the disk.
    pub async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&History) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = Arc::clone(&self.store);
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        let working = blocking(move || {
            // The thread owns the permit, so that the permit is not released if the caller gives
            // up.
            let _permit = permit;
            work(&store)
        });
        working.await?
    }

    /// Whether this node lacks leaves that a peer may still supply.
    pub fn is_fetching(&self) -> bool {
        let lacking = self.store.report().lacking;
        let unavailable = self.unavailable.load();
        lacking.iter().any(|numbers| !unavailable.contains(numbers))
    }
}
