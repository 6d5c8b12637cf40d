//! The node's work on the history of grants. No grant waits for any of it.

mod checkpoints;
mod peers;
mod rollbacks;
mod upkeep;
mod witness;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use arc_swap::ArcSwap;
use epoch_consensus::{Worker, blocking};
use epoch_history::Block;
use epoch_machine::Format;
use epoch_machine::commands::BeginHistory;
use epoch_proto::raft::HistoryFinding;
use epoch_proto::v1;
use epoch_store::history::History;
use epoch_store::recovery::StorePaths;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::checkpoints::Checkpoints;
pub use self::peers::HistoryServer;
use self::rollbacks::Rollbacks;
pub use self::rollbacks::check_rollbacks_file;
use crate::bootstrap::BootstrapFile;
use crate::config::HistorySettings;
use crate::node::Node;

/// Threads that work on the history at once, besides its writer. A disk that hangs takes no more.
const THREADS_MAX: usize = 6;
/// How many of them serve clients.
const SEARCHES_MAX: usize = 2;
/// Far more than any working disk takes.
const HANGS_AFTER: Duration = Duration::from_secs(15);

/// This node's copy of the history of grants.
#[derive(Debug)]
pub struct NodeHistory {
    /// Its files. Work that waits for the disk goes through [`Self::with_store`].
    pub store: Arc<History>,
    /// A permit for each search that a client may run, so that threads remain for the node's own work.
    pub searches: Semaphore,
    writer: Worker<Arc<History>>,
    /// Taken while a flush that was waited for is running.
    flushing: Arc<Semaphore>,
    threads: Arc<Semaphore>,
    origin: String,
    data_dir: PathBuf,
    settings: HistorySettings,
    checkpoints: Checkpoints,
    rollbacks: Rollbacks,
    /// The lacking leaves that no peer gave at the last attempt.
    unavailable: ArcSwap<Vec<Range<u64>>>,
    /// By kind, and a number for each of its sources, such as a witness.
    findings: Mutex<BTreeMap<(&'static str, usize), HistoryFinding>>,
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
            origin: epoch_history::origin(bootstrap.cluster_id, bootstrap.incarnation),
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

    /// Blocks until all leaves are durable. If the history's disk hangs, snapshots go on without that.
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
            // The thread owns the permit, so it stays taken if the caller gives up.
            let _permit = permit;
            work(&store)
        });
        working.await?
    }

    /// Whether leaves are lacking that a peer may still bring.
    pub fn is_fetching(&self) -> bool {
        let lacking = self.store.report().lacking;
        let unavailable = self.unavailable.load();
        lacking.iter().any(|numbers| !unavailable.contains(numbers))
    }
}

impl Node {
    /// On the leader: begins the history if the format has one. After a failure, the next round of
    /// checkpoints tries again.
    pub async fn begin_history(&self) {
        let is_due = |state: &epoch_machine::State| {
            state.format() >= Format::THIRD && state.history().is_none()
        };
        // Builds that read format 3 but have no history report no version. They would stop.
        let all_can = || {
            self.consensus
                .other_members()
                .keys()
                .all(|peer| self.consensus.version_of(*peer).is_some())
        };
        let is_due = is_due(&self.state.read());
        if is_due
            && all_can()
            && let Some(leadership) = self.serving()
        {
            drop(self.commit(leadership, vec![BeginHistory.into()]).await);
        }
    }

    pub(crate) fn history_status(&self) -> Option<v1::HistoryStatus> {
        let state = self.state.read();
        let report = self.history.store.report();
        Some(v1::HistoryStatus {
            entries: state.history()?.size(),
            since_ms: report.since_ms.unwrap_or(state.now_ms()),
            bytes: report.bytes,
            bytes_max: self.history.settings.bounds.bytes,
            full: report.is_full,
            fetching: self.history.is_fetching(),
        })
    }

    /// Sets or clears a finding, which every node's status then shows.
    fn report_history(&self, key: (&'static str, usize), problem: Option<String>, action: &str) {
        let mut findings = self.history.findings.lock();
        let was_known = findings.remove(&key).is_some();
        if let Some(problem) = problem {
            let problem = format!("the history of node {} {problem}", self.id);
            if !was_known {
                tracing::warn!("{problem}");
            }
            let kind = key.0.to_owned();
            let action = action.to_owned();
            findings.insert(
                key,
                HistoryFinding {
                    kind,
                    problem,
                    action,
                },
            );
        }
        self.metrics.history_findings.set(findings.len() as f64);
        self.consensus
            .set_history_findings(findings.values().cloned().collect());
    }
}

/// Never returns.
pub(crate) async fn run(node: Arc<Node>) {
    let witnesses = node.history.settings.witnesses.iter().enumerate();
    tokio::join!(
        upkeep::tend(&node),
        upkeep::scrub(&node),
        peers::fetch(&node),
        checkpoints::run(&node),
        join_all(witnesses.map(|(number, url)| witness::run(&node, number, url))),
    );
}
