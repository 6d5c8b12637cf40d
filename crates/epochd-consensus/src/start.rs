//! Starts consensus: recovers the data folder, wires up the parts, and starts openraft.
//!
//! Invariant: openraft starts only on a folder that belongs to this node, whose stored state leaves no
//! gap before the start of its log, and whose formats this version can read. The position on disk is
//! recorded before openraft can change it. Peers compare that position with what this node has
//! acknowledged, and a position recorded later could hide a rollback.

use std::sync::Arc;

use epochd_machine::{State, Unreadable};
use epochd_store::recovery::{self, RecoverError, Recovered, Recovery};
use epochd_store::{HOW_TO_REPLACE, LogOptions, MarkSyncer};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::SnapshotPolicy;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::addresses::directory::SharedDirectory;
use crate::addresses::file::{AddressFile, AddressFileError};
use crate::openraft_09::heartbeat_worker::WAITING_HEARTBEATS_MAX;
use crate::peers::gossip::Gossip;
use crate::peers::identity::NodeIdentity;
use crate::peers::network::Peers;
use crate::peers::outages::Outages;
use crate::peers::outdated::OutdatedPeers;
use crate::peers::progress::Progress;
use crate::peers::reports::Reports;
use crate::peers::snapshot_fetch::fetch_snapshot;
use crate::peers::snapshot_inbox::SnapshotInbox;
use crate::protocol::Protocol;
use crate::protocol::rollback::RollbackDetector;
use crate::shared_protocol::SharedProtocol;
use crate::state::hashes::StateHashes;
use crate::state::machine::StateMachine;
use crate::storage::background::BackgroundWriter;
use crate::storage::folder_owner::{OwnerCheck, OwnerError};
use crate::storage::log::LogStore;
use crate::storage::peers_file::{PeersFile, PeersFileError};
use crate::storage::replay::{self, FormatCheckError};
use crate::storage::retention::Retention;
use crate::storage::snapshots::{self, SnapshotStore};
use crate::timing::CALL_WITHIN;
use crate::type_config::Raft;
use crate::types::{self, ProcessId};
use crate::wire::WireError;
use crate::{Bootstrap, Config, Consensus, GROUP, SharedState, Storage, clock};

/// The most entries in one append. Each append costs a flush, so a follower with a slow disk needs
/// large appends to catch up. The log limits their size in bytes.
const APPEND_ENTRIES_MAX: u64 = 8_192;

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
         other node to fetch one from: put the files in snapshots back, or restore a backup: `epochd \
         restore --help`"
    )]
    Alone(u64),
    #[error(
        "the newest state's log id and membership do not decode: replace the node. {HOW_TO_REPLACE}"
    )]
    Meta(#[from] WireError),
    #[error(transparent)]
    Format(#[from] Unreadable),
    #[error("the log cannot be read")]
    Log(#[from] epochd_store::ReadError),
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error("the record of the peers' votes and logs cannot be used")]
    RollbackDetector(#[from] PeersFileError),
    #[error(transparent)]
    Addresses(#[from] AddressFileError),
    #[error("Raft cannot start: {0}")]
    Core(String),
}

impl From<FormatCheckError> for StartError {
    fn from(error: FormatCheckError) -> Self {
        match error {
            FormatCheckError::Log(error) => Self::Log(error),
            FormatCheckError::Format(unreadable) => Self::Format(unreadable),
        }
    }
}

impl Consensus {
    /// Recovers the data folder and starts Raft. The node takes part in Raft once the returned
    /// tasks run.
    ///
    /// If every stored state ends before the log begins, this first fetches a peer's snapshot, however
    /// long that takes.
    ///
    /// # Errors
    /// Fails if the folder is damaged, belongs to another node, or has a newer format.
    pub async fn start(config: Config) -> Result<(Self, Tasks), StartError> {
        let bootstrap = &config.bootstrap;
        let host = &config.host;
        let paths = &config.paths;
        let me = bootstrap.node;
        let identity = new_identity(bootstrap);

        // Recover the folder.
        let owner = OwnerCheck::begin(Arc::clone(&paths.fs), &paths.folder, bootstrap)?;
        let address_file = AddressFile::read(Arc::clone(&paths.fs), &paths.folder, bootstrap)?;
        let directory = address_file.directory(me);
        let found = recover_or_fetch(&config, identity, &directory).await?;
        let meta = found.meta.as_ref();
        let reader = found.log.reader();
        replay::check_formats(&reader, meta.map(|meta| meta.index))?;
        let applied = meta.map(snapshots::applied_of).transpose()?;
        let unusable = |error: types::StorageError| StartError::Core(error.to_string());
        let mark = found.log.mark_syncer();
        let mut log = LogStore::new(found.log, me, Arc::clone(host)).map_err(unusable)?;
        owner.finish(log.was_new(), applied.is_some())?;
        let applied = applied.unwrap_or_default();
        directory.lock().on_recovered((&applied.membership).into());
        if let Some(state) = applied.last_log_id {
            log.continue_after(state).await.map_err(unusable)?;
        }

        // Build the protocol, and what pings carry.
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

        // Build the state machine and the network, and start openraft on them.
        let snapshots = SnapshotStore::new(found.snapshots);
        let background =
            BackgroundWriter::start(found.state_cache, gossip.reports.clone(), Arc::clone(host));
        let cached_index = watch::Sender::new(applied.index());
        host.skipped_to(applied.index().unwrap_or(0), &found.state);
        let state = SharedState::new(found.state, applied);
        let machine = StateMachine {
            state: state.clone(),
            log: log.status.clone(),
            snapshots: snapshots.clone(),
            hashes: gossip.hashes.clone(),
            background: background.clone(),
            host: Arc::clone(host),
            directory: directory.clone(),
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
            directory,
            outages: Outages::new(me),
            outdated: OutdatedPeers::default(),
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
            cached_index,
            identity,
            writes: Arc::default(),
            address_file: Arc::new(address_file.into()),
            inbox: SnapshotInbox::default(),
            waiting_heartbeats: Arc::new(Semaphore::new(WAITING_HEARTBEATS_MAX)),
            stopped: CancellationToken::new(),
        };
        consensus.refresh_protocol();
        let tasks = consensus.tasks(peers_file, mark, config.storage, background);
        Ok((consensus, tasks))
    }

    fn tasks(
        &self,
        peers_file: PeersFile,
        mark: MarkSyncer,
        storage: Storage,
        background: BackgroundWriter,
    ) -> Tasks {
        let retention = Retention {
            consensus: self.clone(),
            storage,
            background,
        };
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
            self.search_peers(),
            self.keep_addresses_stored(),
            peers_file.persist(&self.peers.protocol, &*self.host)
        );
    }
}

/// The identity of a new process of this node.
fn new_identity(bootstrap: &Bootstrap) -> NodeIdentity {
    NodeIdentity {
        cluster_id: bootstrap.cluster_id,
        incarnation: bootstrap.incarnation,
        group: GROUP,
        me: bootstrap.node,
        process: ProcessId::draw(),
    }
}

/// Recovers the log and the state. Fetches a peer's snapshot if every stored state ends before the log
/// begins.
async fn recover_or_fetch(
    config: &Config,
    identity: NodeIdentity,
    directory: &SharedDirectory,
) -> Result<Recovered, StartError> {
    let peers = directory.lock().all_candidates();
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
        let gap = match found {
            Recovery::Complete(recovered) => return Ok(*recovered),
            Recovery::Gap(gap) => gap,
        };
        if peers.is_empty() {
            return Err(StartError::Alone(gap.purged));
        }
        tracing::error!(
            node = identity.me,
            newest = gap.index,
            purged = gap.purged,
            "no state on this disk reaches the log: fetching a peer's snapshot"
        );
        let snapshots = SnapshotStore::new(gap.snapshots);
        fetch_snapshot(identity, &*config.dialer, &peers, &snapshots, gap.purged).await?;
    }
}

fn raft_config(config: &Config) -> Result<Arc<openraft::Config>, StartError> {
    let config = openraft::Config {
        cluster_name: config.bootstrap.cluster_id.to_string(),
        // With ticks off, these three values only set the time-outs of openraft's calls. openraft
        // requires each to exceed the one before.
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
