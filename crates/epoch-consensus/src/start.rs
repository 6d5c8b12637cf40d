//! Starts consensus: recovers the data folder, wires up the parts, and starts openraft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{ClusterId, Incarnation, NodeId};
use epoch_machine::{State, Unreadable};
use epoch_store::recovery::{self, RecoverError, Recovered, Recovery, StorePaths};
use epoch_store::{LogOptions, MarkSyncer};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::SnapshotPolicy;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::openraft_09::heartbeat_worker::WAITING_HEARTBEATS_MAX;
use crate::peers::gossip::Gossip;
use crate::peers::identity::NodeIdentity;
use crate::peers::network::Peers;
use crate::peers::outages::Outages;
use crate::peers::progress::Progress;
use crate::peers::reports::Reports;
use crate::peers::snapshot_fetch::fetch_snapshot;
use crate::peers::snapshot_receive::SnapshotInbox;
use crate::protocol::Protocol;
use crate::protocol::rollback::RollbackDetector;
use crate::shared_protocol::SharedProtocol;
use crate::state::hashes::StateHashes;
use crate::state::machine::StateMachine;
use crate::storage::background::BackgroundWriter;
use crate::storage::folder_owner::{OwnerCheck, OwnerError};
use crate::storage::log::LogStore;
use crate::storage::peers_file::{PeersFile, PeersFileError};
use crate::storage::replay;
use crate::storage::retention::Retention;
use crate::storage::snapshots::{self, SnapshotStore};
use crate::timing::{CALL_WITHIN, Timing};
use crate::types::{self, ProcessId, Raft};
use crate::wire::WireError;
use crate::{Addresses, Consensus, Dialer, GROUP, Host, SharedState, clock};

/// Entries in one append at most. Each append costs a flush, so a follower with a slow disk needs many
/// to catch up. The log limits their bytes.
const APPEND_ENTRIES_MAX: u64 = 8_192;

/// What a node knows of its cluster before it has a log.
#[derive(Debug, Clone)]
pub struct Bootstrap {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The cluster's incarnation.
    pub incarnation: Incarnation,
    /// This node.
    pub node: NodeId,
    /// The first voters, or the members when this node joined; it is among them.
    pub nodes: BTreeMap<NodeId, Addresses>,
    /// Whether this node may begin the cluster's log. One that joined may not.
    pub may_begin: bool,
}

/// Sizes of the log and snapshots, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Storage {
    /// Log growth after which a snapshot is taken. The default is the size of the state, but at
    /// least [`Storage::SNAPSHOT_LOG_BYTES_MIN`].
    pub snapshot_log_bytes: Option<u64>,
    /// Size of a log file.
    pub log_segment_bytes: u64,
}

impl Storage {
    /// Log growth after which a snapshot of a small state is made.
    pub const SNAPSHOT_LOG_BYTES_MIN: u64 = 64 << 20;
}

/// What [`Consensus::start`] needs.
#[derive(Debug)]
pub struct Config {
    /// Who this node is.
    pub bootstrap: Bootstrap,
    /// Its data folder, which the caller has locked.
    pub paths: StorePaths,
    /// When the caller got that lock, by the boot clock. The quiet second counts from there.
    pub begun: Duration,
    /// Heartbeats and elections.
    pub timing: Timing,
    /// Sizes of the log and snapshots.
    pub storage: Storage,
    /// The node around it.
    pub host: Arc<dyn Host>,
    /// The way to its peers.
    pub dialer: Arc<dyn Dialer>,
}

/// Named tasks that never return. The node runs them until it stops.
pub type Tasks = Vec<(&'static str, BoxFuture<'static, ()>)>;

/// Why consensus did not start.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum StartError {
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(
        "the log begins after index {0}, no state on this disk reaches it, and there is no \
         other node to fetch one from: put the files in snapshots back"
    )]
    Alone(u64),
    #[error("the newest state's log id and membership do not decode: replace the node")]
    Meta(#[from] WireError),
    #[error(transparent)]
    Format(#[from] Unreadable),
    #[error("the log cannot be read")]
    Log(#[from] epoch_store::ReadError),
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error("the record of the peers' votes and logs cannot be used")]
    RollbackDetector(#[from] PeersFileError),
    #[error("Raft cannot start: {0}")]
    Core(String),
}

impl Consensus {
    /// Recovers the data folder and starts Raft. It takes part once the returned tasks run.
    ///
    /// If no stored state reaches the log, first fetches a peer's snapshot, however long that
    /// takes.
    ///
    /// # Errors
    /// The folder is damaged, belongs to another node, or has a newer format.
    pub async fn start(config: Config) -> Result<(Self, Tasks), StartError> {
        let (bootstrap, host, paths) = (&config.bootstrap, &config.host, &config.paths);
        let me = bootstrap.node;
        let identity = NodeIdentity {
            cluster_id: bootstrap.cluster_id,
            incarnation: bootstrap.incarnation,
            group: GROUP,
            me,
            process: ProcessId::draw(),
        };
        let owner = OwnerCheck::begin(Arc::clone(&paths.fs), &paths.folder, bootstrap)?;
        let found = recovered(&config, identity).await?;
        let (meta, reader) = (found.meta.as_ref(), found.log.reader());
        replay::check_formats(&reader, meta.map(|meta| meta.index))?;
        let applied = meta.map(snapshots::applied_of).transpose()?;
        let unusable = |error: types::StorageError| StartError::Core(error.to_string());
        let mark = found.log.mark_syncer();
        let mut log = LogStore::new(found.log, me, Arc::clone(host)).map_err(unusable)?;
        owner.finish(log.was_new(), applied.is_some())?;
        let applied = applied.unwrap_or_default();
        if let Some(state) = applied.last_log_id {
            log.continue_after(state).await.map_err(unusable)?;
        }
        let start = log.status.on_disk();
        let peers_file = PeersFile::new(Arc::clone(&paths.fs), &paths.folder);
        let detector = RollbackDetector::new(me, identity.process, start, peers_file.read()?);
        let gossip = Gossip {
            protocol: SharedProtocol::new(Protocol::new(detector, config.timing, config.begun)),
            reports: Reports::default(),
            host: Arc::clone(host),
            hashes: StateHashes::new(me),
            position: log.status.position.subscribe(),
        };
        let snapshots = SnapshotStore::new(found.snapshots);
        let background =
            BackgroundWriter::start(found.state_cache, gossip.reports.clone(), Arc::clone(host));
        let checkpointed = watch::Sender::new(applied.index());
        host.skipped_to(applied.index().unwrap_or(0), &found.state);
        let state = SharedState::new(found.state, applied);
        let machine = StateMachine {
            state: state.clone(),
            log: log.status.clone(),
            snapshots: snapshots.clone(),
            hashes: gossip.hashes.clone(),
            background: background.clone(),
            host: Arc::clone(host),
            replays_to: start.last.map(|last| last.index),
        };
        let peers = Peers {
            identity,
            protocol: gossip.protocol.clone(),
            reports: gossip.reports.clone(),
            progress: Progress::default(),
            log: log.status.clone(),
            gossip,
            snapshots: snapshots.clone(),
            dialer: Arc::clone(&config.dialer),
            channels: Arc::default(),
            appends: Arc::default(),
            pings: Arc::default(),
            outages: Outages::new(me),
        };
        let raft = Raft::new(me, raft_config(&config)?, peers.clone(), log, machine).await;
        let consensus = Self {
            raft: raft.map_err(|error| StartError::Core(error.to_string()))?,
            peers,
            host: config.host,
            bootstrap: Arc::new(config.bootstrap),
            timing: config.timing,
            state,
            log: reader,
            snapshots,
            checkpointed,
            identity,
            writes: Arc::default(),
            inbox: SnapshotInbox::default(),
            waiting_heartbeats: Arc::new(Semaphore::new(WAITING_HEARTBEATS_MAX)),
            stopped: CancellationToken::new(),
        };
        consensus.refresh_protocol();
        let retention = Retention {
            consensus: consensus.clone(),
            storage: config.storage,
            background,
        };
        let tasks = consensus.tasks(peers_file, mark, retention);
        Ok((consensus, tasks))
    }

    fn tasks(&self, peers_file: PeersFile, mark: MarkSyncer, retention: Retention) -> Tasks {
        vec![
            ("pings", self.clone().watch_peers(peers_file).boxed()),
            ("disk probes", self.clone().probe_idle_disk(mark).boxed()),
            ("retention", retention.run().boxed()),
        ]
    }

    async fn watch_peers(self, peers_file: PeersFile) {
        tokio::join!(
            self.ping_peers(),
            self.campaign(),
            self.send_heartbeats(),
            self.resign_when_due(),
            self.watch_followers(),
            self.reconnect(),
            peers_file.persist(&self.peers.protocol, &*self.host)
        );
    }
}

/// Recovers log and state. Fetches a peer's snapshot if no stored state reaches the log.
async fn recovered(config: &Config, identity: NodeIdentity) -> Result<Recovered, StartError> {
    let nodes = &config.bootstrap.nodes;
    let options = LogOptions {
        segment_bytes_max: config.storage.log_segment_bytes,
        ..LogOptions::default()
    };
    loop {
        let fresh = State::new(identity.cluster_id, identity.incarnation, GROUP);
        let paths = config.paths.clone();
        let recovering = crate::os::blocking(move || recovery::recover(&paths, options, fresh));
        let found = recovering
            .await
            .map_err(|error| StartError::Core(error.to_string()))??;
        let short = match found {
            Recovery::Complete(recovered) => return Ok(*recovered),
            Recovery::Gap(short) => short,
        };
        if nodes.len() == 1 {
            return Err(StartError::Alone(short.purged));
        }
        tracing::error!(
            node = identity.me,
            newest = short.index,
            purged = short.purged,
            "no state on this disk reaches the log: fetching a peer's snapshot"
        );
        let snapshots = SnapshotStore::new(short.snapshots);
        fetch_snapshot(identity, &*config.dialer, nodes, &snapshots, short.purged).await?;
    }
}

fn raft_config(config: &Config) -> Result<Arc<openraft::Config>, StartError> {
    let config = openraft::Config {
        cluster_name: config.bootstrap.cluster_id.to_string(),
        // Without its ticks, these are only the time-outs of openraft's calls. They must rise.
        enable_tick: false,
        heartbeat_interval: clock::ms(CALL_WITHIN),
        election_timeout_min: clock::ms(CALL_WITHIN) + 1,
        election_timeout_max: clock::ms(CALL_WITHIN) + 2,
        max_payload_entries: APPEND_ENTRIES_MAX,
        // `retention` decides when to snapshot and purge.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1,
        ..openraft::Config::default()
    };
    let checked = config.validate().map(Arc::new);
    checked.map_err(|error| StartError::Core(error.to_string()))
}
