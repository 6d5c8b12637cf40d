//! One node: consensus, and what the leader does besides.

mod checks;
mod deadlines;
mod delays;
mod denials;
mod keepalives;
mod keys;
mod leader;
mod lease_notes;
#[cfg(test)]
mod lease_runs;
mod leases;
mod note_sequence;
mod pings;
mod proposer;
mod queues;
mod rates;
mod readiness;
mod renewals;
mod time;
mod timers;
mod trust;
mod vouch;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context as _;
use epoch_core::NodeId;
use epoch_machine::Leadership;
use epoch_proto::raft::vouch_service_client::VouchServiceClient;
use epoch_store::{FolderLock, RealFs};
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::{Channel, Error as ChannelError};

use crate::clock;
use crate::metrics::Metrics;
use crate::notices::Notices;
use crate::quotas::Quota;
use crate::raft::{Consensus, Happenings, Line, SharedState};
use crate::seed::Seed;
use crate::settings::Settings;
use crate::watch::Watches;

pub(crate) use checks::{CheckError, Checks};
use delays::Delays;
pub(crate) use denials::Denials;
use keepalives::Keepalives;
pub(crate) use keys::{Keys, make_first};
pub(crate) use lease_notes::LeaseNotes;
pub(crate) use leases::{Leases, RenewError, Renewal};
pub(crate) use proposer::{ProposeError, Proposer};
pub(crate) use queues::{Attached, Queues};
pub(crate) use rates::Rates;
pub(crate) use readiness::Unready;
use renewals::Renewals;
pub(crate) use vouch::{Voucher, verified};

/// Watches on one node at most.
pub(crate) const WATCHES_MAX: usize = 10_000;

/// Everything that the services of one node share.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) seed: Seed,
    pub(crate) consensus: Consensus,
    pub(crate) state: SharedState,
    /// Its signing keys.
    pub(crate) keys: Keys,
    /// Calls that were denied here.
    pub(crate) denials: Denials,
    /// Of requests.
    pub(crate) rates: Rates,
    pub(crate) metrics: Metrics,
    pub(crate) proposer: Proposer,
    /// Leadership checks for reads.
    pub(crate) reads: Checks,
    pub(crate) keepalives: Keepalives,
    pub(crate) watches: Watches,
    /// To streams of keepalives.
    pub(crate) notices: Notices,
    /// How many watches it serves.
    pub(crate) watch_quota: Quota,
    /// Whose turn it is to read many rows: one after another, so that heartbeats get theirs.
    pub(crate) scans: Semaphore,
    leases: Mutex<Leases>,
    /// To be locked before the state is read, where both are.
    renewals: Mutex<Renewals>,
    queues: Mutex<Queues>,
    delays: Mutex<Delays>,
    /// Held while members are changed: one change at a time.
    pub(crate) members: tokio::sync::Mutex<()>,
    /// What proves that the cluster's disks were rolled back, if anything has.
    rollback: Mutex<Option<String>>,
    /// This node's own leadership, once it serves in it.
    serving: watch::Sender<Option<Leadership>>,
    _lock: FolderLock,
}

/// Runs one of a node's own tasks until the node stops.
fn spawn(
    tasks: &TaskTracker,
    stop: CancellationToken,
    name: &'static str,
    task: BoxFuture<'static, ()>,
) {
    tasks.spawn(async move {
        tokio::select! {
            // First: what a stop ends must not be taken for a failure.
            biased;
            () = stop.cancelled() => {}
            () = task => tracing::error!(name, "a task that never ends has ended"),
        }
    });
}

impl Node {
    /// Reads the data folder and starts everything but the listeners.
    pub(crate) async fn start(
        settings: &Settings,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> anyhow::Result<Arc<Self>> {
        let folder = &settings.data_dir;
        let (seed, lock) = (Seed::read(folder)?, FolderLock::acquire(&RealFs, folder)?);
        // With the lock held, the previous process is known to have ended.
        let begun = clock::boot();
        let keys = Keys::open(folder, seed.node)?;
        let metrics = Metrics::new(seed.node);
        let watches = Watches::default();
        let notices = Notices::default();
        let (happenings, events) = Happenings::new(watches.clone(), notices.clone());
        let (consensus, state) = Consensus::start(
            folder,
            seed.clone(),
            settings.timing,
            settings.storage,
            metrics.clone(),
            happenings,
            begun,
        )
        .await
        .with_context(|| format!("node {} in {}", seed.node, folder.display()))?;
        let (serving, is_serving) = watch::channel(None);
        let (proposer, proposals) = Proposer::new();
        let (reads, read_queue) = Checks::new();
        let (keepalives, keepalive_queue) = Keepalives::new();
        let node = Arc::new(Self {
            id: seed.node,
            seed,
            consensus,
            state,
            keys,
            denials: Denials::default(),
            rates: Rates::default(),
            metrics,
            proposer,
            reads,
            keepalives,
            watches,
            notices,
            watch_quota: Quota::new(WATCHES_MAX),
            scans: Semaphore::new(1),
            leases: Mutex::default(),
            renewals: Mutex::new(Renewals::new(begun)),
            queues: Mutex::default(),
            delays: Mutex::default(),
            members: tokio::sync::Mutex::default(),
            rollback: Mutex::default(),
            serving,
            _lock: lock,
        });
        let spawn = |name, task| spawn(tasks, stop.clone(), name, task);
        let metrics = node.metrics.clone();
        spawn(
            "metrics",
            Box::pin(async move { metrics.keep_bounded().await }),
        );
        spawn("pings", Box::pin(pings::run(Arc::clone(&node))));
        spawn("leader", Box::pin(leader::run(Arc::clone(&node))));
        spawn("time", Box::pin(time::run(Arc::clone(&node))));
        spawn("trust", Box::pin(trust::run(Arc::clone(&node))));
        spawn("timers", Box::pin(timers::run(Arc::clone(&node), events)));
        let watching = node.consensus.clone();
        let watching = async move { watching.watch_vm_generation().await };
        spawn("vm generation", Box::pin(watching));
        let consensus = node.consensus.clone();
        spawn("upkeep", Box::pin(async move { consensus.tend().await }));
        spawn(
            "proposer",
            Box::pin(proposer::run(
                node.consensus.clone(),
                is_serving.clone(),
                proposals,
                node.metrics.clone(),
            )),
        );
        let read_checks = checks::run(node.consensus.clone(), is_serving.clone(), read_queue);
        spawn("read checks", Box::pin(read_checks));
        let keeping = keepalives::run(Arc::clone(&node), is_serving, keepalive_queue);
        spawn("keepalives", Box::pin(keeping));
        Ok(node)
    }

    /// What a peer is asked to sign through.
    pub(crate) fn voucher(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<VouchServiceClient<Channel>, ChannelError> {
        let channel = self.consensus.channel(peer, address, Line::Calls)?;
        Ok(VouchServiceClient::new(channel))
    }

    /// Real time as well as this node can tell, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.consensus.contact().likely_ms()
    }

    /// Real time in milliseconds since 1970, if this node knows it.
    pub(crate) fn known_ms(&self) -> Option<u64> {
        self.consensus.contact().known_ms()
    }

    /// This node's leadership, once it serves in it.
    pub(crate) fn serving(&self) -> Option<Leadership> {
        *self.serving.borrow()
    }

    pub(crate) fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a leader after `leadership` serves, and has sent this node the renewals of all sessions.
    pub(crate) fn is_succeeded(&self, leadership: Leadership) -> bool {
        self.renewals().leadership() > Some(leadership)
    }

    fn renewals(&self) -> MutexGuard<'_, Renewals> {
        self.renewals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What has proved that the cluster's disks were rolled back, since this process began.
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

    fn delays(&self) -> MutexGuard<'_, Delays> {
        self.delays.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
