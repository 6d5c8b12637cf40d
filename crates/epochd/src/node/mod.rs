//! One node: consensus, and the leader's work on top of it.

mod access_gate;
mod deadlines;
mod denials;
mod foundation;
mod history;
mod host;
mod keepalives;
mod keys;
mod leader;
mod leadership_checks;
mod leases;
mod lock_delays;
mod note_sequence;
mod pieces;
mod recall;
mod renewal_messages;
mod renewal_notes;
mod renewal_service;
mod takeover;

mod clock_status;
mod cosigning;
mod proposer;
mod queues;
mod rate_limits;
mod readiness;
mod renewals;
mod signers;
mod status;
#[cfg(test)]
pub(crate) mod test_values;
mod timers;
mod trust;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context as _;
use epoch_consensus::{CommitError, Config, Consensus, PeerStreams, SharedState, Tasks, Traffic};
use epoch_core::NodeId;
use epoch_machine::{Batch, Command, ForeignLeadership, Leadership, Outcome, SessionKey};
use epoch_proto::raft::vouch_service_client::VouchServiceClient;
use epoch_proto::raft::{NoteRequest, NoteResponse};
use epoch_store::FolderLock;
use futures::FutureExt as _;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::{Channel, Error as ChannelError};

use crate::clock;
use crate::connections::WriteLoad;
use crate::identity::WorkloadTokens;
use crate::identity::refresh::KeyFetches;
use crate::metrics::Metrics;
use crate::notices::Notices;
use crate::quotas::Quota;
use crate::seed::Seed;
use crate::settings::Settings;
use crate::traces::Traces;
use crate::watch::Watches;

use access_gate::AccessGate;
pub(crate) use denials::Denials;
pub(crate) use foundation::Foundation;
use history::NodeHistory;
pub(crate) use history::{HistoryServer, check_rollbacks_file};
use host::NodeHost;
pub(crate) use leadership_checks::{CheckError, LeadershipChecks};
use lock_delays::LockDelays;

pub(crate) use cosigning::{Cosigner, verified};
pub(crate) use keys::{Keys, make_first};
pub(crate) use leases::{Leases, RenewError, Renewal};
pub(crate) use proposer::{ProposeError, Proposer, Urgency};
pub(crate) use queues::{Attached, Queues};
pub(crate) use rate_limits::Rates;
pub(crate) use readiness::Unready;
pub(crate) use renewal_service::RenewalServer;
use renewals::{RenewalTable, RenewalTimes};
pub(crate) use status::role;

/// Watches on one node at most. As many loss streams are allowed beside them.
pub(crate) const WATCHES_MAX: usize = 10_000;
/// Streams of batched calls on one node at most. Further clients make single calls.
const BATCH_STREAMS_MAX: usize = 1_024;
/// Two for each connection that a node can have.
const KEEPALIVE_STREAMS_MAX: usize = 32_768;
/// Keepalive streams whose callers have no permission.
const STRANGERS_STREAMS_MAX: usize = 1_024;
/// Backups that one node sends at once, at most. Each holds a file.
pub(crate) const BACKUPS_MAX: usize = 16;

/// Everything that the services of one node share.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) seed: Seed,
    pub(crate) consensus: Consensus,
    pub(crate) state: SharedState,
    pub(crate) keys: Keys,
    pub(crate) denials: Denials,
    pub(crate) rates: Rates,
    pub(crate) workload_tokens: WorkloadTokens,
    pub(crate) key_fetches: KeyFetches,
    pub(crate) metrics: Metrics,
    pub(crate) traces: Traces,
    pub(crate) proposer: Proposer,
    pub(crate) access_gate: AccessGate,
    /// How many commands callers have proposed here.
    pub(crate) commands: AtomicU64,
    /// Leadership checks for reads.
    pub(crate) reads: LeadershipChecks<()>,
    /// Leadership checks for keepalives, which also replicate the renewals.
    pub(crate) keepalives: LeadershipChecks<RenewalTimes>,
    pub(crate) watches: Watches,
    pub(crate) history: Arc<NodeHistory>,
    /// Notifies keepalive streams of lost grants.
    pub(crate) notices: Notices,
    pub(crate) quotas: Quotas,
    /// Serializes reads of many rows, so that they cannot starve heartbeats.
    pub(crate) scans: Semaphore,
    leases: Mutex<Leases>,
    /// If both are needed, lock this before the state.
    renewals: Mutex<RenewalTable>,
    notes: PeerStreams<NoteRequest, NoteResponse>,
    /// The peers that are being sent the renewals of all sessions, or the lock delays.
    filling: Mutex<BTreeSet<NodeId>>,
    /// Held while ended sessions are being swept.
    sweeping: Arc<tokio::sync::Mutex<()>>,
    queues: Mutex<Queues>,
    delays: Mutex<LockDelays>,
    /// Held during a membership change: one at a time.
    pub(crate) members: tokio::sync::Mutex<()>,
    /// The proof that the cluster's disks were rolled back, if there is one.
    rollback: Mutex<Option<String>>,
    /// This node's own leadership, once it serves.
    serving: watch::Sender<Option<Leadership>>,
    /// Cancelled when the node stops.
    pub(crate) stopping: CancellationToken,
    _lock: FolderLock,
}

/// How many long calls of each kind a node serves at once.
#[derive(Debug)]
pub(crate) struct Quotas {
    pub(crate) watches: Quota,
    pub(crate) batch_streams: Quota,
    pub(crate) keepalive_streams: Quota,
    pub(crate) strangers_streams: Quota,
    pub(crate) backups: Quota,
}

impl Quotas {
    fn new() -> Self {
        Self {
            watches: Quota::new(WATCHES_MAX),
            batch_streams: Quota::new(BATCH_STREAMS_MAX),
            keepalive_streams: Quota::new(KEEPALIVE_STREAMS_MAX),
            strangers_streams: Quota::new(STRANGERS_STREAMS_MAX),
            backups: Quota::new(BACKUPS_MAX),
        }
    }
}

impl Node {
    /// Recovers the data folder, and starts everything but the listeners.
    pub(crate) async fn start(
        foundation: Foundation,
        settings: &Settings,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> anyhow::Result<Arc<Self>> {
        let Foundation {
            seed,
            keys,
            paths,
            lock,
            begun,
            dialer,
        } = foundation;
        let metrics = Metrics::new(seed.node);
        let traces = Traces::start(settings.collector.as_ref(), &seed, &metrics).await?;
        let (watches, notices) = (Watches::default(), Notices::default());
        let history = Arc::new(NodeHistory::new(&paths, &seed, &settings.history));
        let (timers, events) = mpsc::unbounded_channel();
        let host = NodeHost {
            timers,
            watches: watches.clone(),
            history: Arc::clone(&history),
            notices: notices.clone(),
            metrics: metrics.clone(),
        };
        let place = format!("node {} in {}", seed.node, paths.folder.display());
        let starting = Consensus::start(Config {
            bootstrap: seed.bootstrap(),
            paths,
            begun,
            timing: settings.timing,
            storage: settings.storage,
            host: Arc::new(host),
            dialer,
        });
        let (consensus, consensus_tasks) = starting.await.context(place)?;
        let (serving, is_serving) = watch::channel(None);
        let (proposer, proposals) = Proposer::new();
        let (reads, read_queue) = LeadershipChecks::new();
        let (keepalives, keepalive_queue) = LeadershipChecks::new();
        let node = Arc::new(Self {
            id: seed.node,
            seed,
            state: consensus.state.clone(),
            consensus,
            keys,
            denials: Denials::default(),
            rates: Rates::default(),
            workload_tokens: WorkloadTokens::default(),
            key_fetches: KeyFetches::new(settings.issuer_credentials.clone()),
            metrics,
            traces,
            proposer,
            access_gate: AccessGate::default(),
            commands: AtomicU64::new(0),
            reads,
            keepalives,
            watches,
            history,
            notices,
            quotas: Quotas::new(),
            scans: Semaphore::new(1),
            leases: Mutex::default(),
            renewals: Mutex::new(RenewalTable::new(begun)),
            notes: PeerStreams::default(),
            filling: Mutex::default(),
            sweeping: Arc::default(),
            queues: Mutex::default(),
            delays: Mutex::default(),
            members: tokio::sync::Mutex::default(),
            rollback: Mutex::default(),
            serving,
            stopping: stop.clone(),
            _lock: lock,
        });
        let (consensus, metrics) = (|| node.consensus.clone(), node.metrics.clone());
        let proposing = proposer::run(consensus(), is_serving.clone(), proposals, metrics);
        let checking = leadership_checks::run(consensus(), is_serving.clone(), read_queue);
        let renewing = keepalives::run(Arc::clone(&node), is_serving, keepalive_queue);
        let own_tasks = [
            ("timers", timers::run(Arc::clone(&node), events).boxed()),
            ("proposer", proposing.boxed()),
            ("read checks", checking.boxed()),
            ("keepalives", renewing.boxed()),
        ];
        let all_tasks = consensus_tasks.into_iter().chain(node.upkeep());
        for (name, task) in all_tasks.chain(own_tasks) {
            tasks.spawn(run_until(stop.clone(), name, task));
        }
        Ok(node)
    }

    /// The tasks that serve no queue.
    fn upkeep(self: &Arc<Self>) -> Tasks {
        vec![
            ("metrics", self.metrics.clone().keep_bounded().boxed()),
            ("leader", leader::run(Arc::clone(self)).boxed()),
            ("clock status", clock_status::run(Arc::clone(self)).boxed()),
            ("trust", trust::run(Arc::clone(self)).boxed()),
            ("history", history::run(Arc::clone(self)).boxed()),
        ]
    }

    /// Commits a batch of the leader's own, past the proposer's queue. It is void under any other
    /// leadership.
    async fn commit(
        &self,
        leadership: Leadership,
        commands: Vec<Command>,
    ) -> Result<Result<Vec<Outcome>, ForeignLeadership>, CommitError> {
        let wall_ms = self.known_ms();
        let batch = Batch {
            leadership,
            wall_ms,
            commands,
        };
        self.consensus.write(&batch.encoded()).await
    }

    /// Commits an empty batch. Returns a log index that no node had on disk before this call.
    pub(crate) async fn commit_probe(&self) -> Result<u64, ProposeError> {
        let leadership = self.serving().ok_or(ProposeError::NotLeader)?;
        match self.commit(leadership, Vec::new()).await {
            Ok(Ok(_)) => Ok(self.state.read().index()),
            Ok(Err(ForeignLeadership)) | Err(CommitError::NotLeader) => {
                Err(ProposeError::NotLeader)
            }
            Err(CommitError::Unknown) => Err(ProposeError::Unknown),
        }
    }

    pub(crate) fn write_load(&self) -> WriteLoad {
        let entries = self.state.read().index();
        WriteLoad {
            entries,
            commit_time: self.consensus.least_commit_time(),
            commands: self.commands.load(Ordering::Relaxed),
        }
    }

    /// A client for a peer's cosigning service.
    pub(crate) fn cosigner(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<VouchServiceClient<Channel>, ChannelError> {
        let channel = self.consensus.channel(peer, address, Traffic::Calls)?;
        Ok(VouchServiceClient::new(channel))
    }

    /// The best guess of real time, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        clock::ms(self.consensus.time().likely)
    }

    /// Real time in milliseconds since 1970, if this node knows it.
    pub(crate) fn known_ms(&self) -> Option<u64> {
        self.consensus.time().known_ms()
    }

    /// This node's own leadership, once it serves.
    pub(crate) fn serving(&self) -> Option<Leadership> {
        *self.serving.borrow()
    }

    /// Whether the end of this session is to be logged as a stall.
    pub(crate) fn has_stalled(&self, session: SessionKey) -> bool {
        let is_logged = self.state.read().history().is_some();
        is_logged && self.leases().has_stalled(session)
    }

    pub(crate) fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a leader after `leadership` serves, and has sent this node the renewals of all
    /// sessions.
    pub(crate) fn is_succeeded(&self, leadership: Leadership) -> bool {
        let renewals = self.renewals();
        renewals.leadership() > Some(leadership) && renewals.is_whole()
    }

    fn renewals(&self) -> MutexGuard<'_, RenewalTable> {
        self.renewals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The proof that the cluster's disks were rolled back, if this process has seen one.
    pub(crate) fn rollback(&self) -> Option<String> {
        let known = self.rollback.lock();
        known.unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn prove_rollback(&self, why: String) {
        self.metrics.rollback_proven.set(1.0);
        let mut known = self.rollback.lock().unwrap_or_else(PoisonError::into_inner);
        if known.is_none() {
            tracing::error!(node = self.id, why, "the cluster's disks were rolled back");
            *known = Some(why);
        }
    }

    fn delays(&self) -> MutexGuard<'_, LockDelays> {
        self.delays.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs a task that only the node's stop may end.
async fn run_until(stop: CancellationToken, name: &str, task: impl Future<Output = ()>) {
    tokio::select! {
        // Checked first, so that a task ended by the stop is not logged as a failure.
        biased;
        () = stop.cancelled() => {}
        () = task => tracing::error!(name, "a task that never ends has ended"),
    }
}
