//! Builds a node from its parts, and spawns its background tasks.

use std::sync::Arc;

use crate::login::WorkloadTokens;
use anyhow::Context as _;
use epochd_consensus::{Config, Consensus, PeerStreams, Tasks};
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access::denials::Denials;
use crate::access::gate::AccessGate;
use crate::access::key_fetches::KeyFetches;
use crate::access::quotas::Quotas;
use crate::access::rate_limits::Rates;
use crate::config::NodeConfig;
use crate::events::notices::Notices;
use crate::events::watch::Watches;
use crate::foundation::Foundation;
use crate::history::shared::NodeHistory;
use crate::host::NodeHost;
use crate::leases::renewals::RenewalTable;
use crate::leases::{keepalives, timers};
use crate::monitoring::clock_status;
use crate::monitoring::metrics::Metrics;
use crate::monitoring::traces::Traces;
use crate::node::Node;
use crate::proposer::{self, Proposer};
use crate::reads::leadership_checks::{self, LeadershipChecks};
use crate::signing::trust;
use crate::{history, leader, moves};

impl Node {
    /// Recovers the data folder, and starts everything but the listeners.
    pub async fn start(
        foundation: Foundation,
        config: NodeConfig,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> anyhow::Result<Arc<Self>> {
        let bootstrap = foundation.bootstrap;
        let paths = foundation.paths;
        let metrics = Metrics::new(bootstrap.node, &config.timed_calls);
        let traces = Traces::start(config.collector.as_ref(), &bootstrap, &metrics).await?;
        let history = Arc::new(NodeHistory::new(&paths, &bootstrap, &config.history));
        let (timers, events) = mpsc::unbounded_channel();
        let host = Arc::new(NodeHost {
            timers,
            watches: Watches::default(),
            history: Arc::clone(&history),
            notices: Notices::default(),
            metrics: metrics.clone(),
            program: config.program,
        });
        let place = format!("node {} in {}", bootstrap.node, paths.folder.display());
        let starting = Consensus::start(Config {
            bootstrap: bootstrap.for_consensus(),
            paths,
            begun: foundation.begun,
            timing: config.timing,
            storage: config.storage,
            host: host.clone(),
            dialer: foundation.dialer,
        });
        let (consensus, consensus_tasks) = starting.await.context(place)?;
        let (serving, is_serving) = watch::channel(None);
        let (proposer, proposals) = Proposer::new();
        let (reads, read_queue) = LeadershipChecks::new();
        let (keepalives, keepalive_queue) = LeadershipChecks::new();
        let node = Arc::new(Self {
            id: bootstrap.node,
            bootstrap,
            state: consensus.state.clone(),
            consensus,
            keys: foundation.keys,
            peer_tls: foundation.peer_tls,
            denials: Denials::default(),
            rates: Rates::default(),
            workload_tokens: WorkloadTokens::default(),
            key_fetches: KeyFetches::new(config.issuer_credentials),
            metrics,
            traces,
            proposer,
            access_gate: AccessGate::default(),
            reads,
            keepalives,
            watches: host.watches.clone(),
            history,
            notices: host.notices.clone(),
            quotas: Quotas::new(),
            scans: Semaphore::new(1),
            leases: Mutex::default(),
            renewals: Mutex::new(RenewalTable::new(foundation.begun)),
            renewal_streams: PeerStreams::default(),
            filling: Mutex::default(),
            sweeping: Arc::default(),
            queues: Mutex::default(),
            delays: Mutex::default(),
            members: tokio::sync::Mutex::default(),
            rollback: Mutex::default(),
            serving,
            stopping: stop.clone(),
            task_retention: config.task_retention,
            program: config.program,
            _lock: foundation.lock,
        });

        let proposing = proposer::run(
            node.consensus.clone(),
            is_serving.clone(),
            proposals,
            node.metrics.clone(),
        );
        let checking =
            leadership_checks::run(node.consensus.clone(), is_serving.clone(), read_queue);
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

    /// Returns the periodic background tasks, as opposed to those that drain a queue.
    fn upkeep(self: &Arc<Self>) -> Tasks {
        vec![
            ("metrics", self.metrics.clone().keep_bounded().boxed()),
            ("leader", leader::run(Arc::clone(self)).boxed()),
            ("clock status", clock_status::run(Arc::clone(self)).boxed()),
            ("trust", trust::run(Arc::clone(self)).boxed()),
            ("history", history::run(Arc::clone(self)).boxed()),
            ("moves", moves::run(Arc::clone(self)).boxed()),
        ]
    }
}

/// Runs a task that must keep running until the node stops.
async fn run_until(stop: CancellationToken, name: &str, task: impl Future<Output = ()>) {
    tokio::select! {
        // Check the stop first, so that a task that the stop has ended is not logged as a failure.
        biased;
        () = stop.cancelled() => {}
        () = task => tracing::error!(name, "a task that never ends has ended"),
    }
}
