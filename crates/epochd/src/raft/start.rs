//! Starts consensus: recovers the data folder, wires up the parts, and starts openraft.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::{State, Unreadable};
use epoch_store::LogOptions;
use epoch_store::recovery::{self, RecoverError, Recovered, Recovery, StorePaths};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::SnapshotPolicy;
use tokio_util::sync::CancellationToken;

use super::background::BackgroundWriter;
use super::folder_owner::{OwnerCheck, OwnerError};
use super::gossip::Gossip;
use super::log_store::LogStore;
use super::network::Peers;
use super::outages::Outages;
use super::retention::Retention;
use super::rollback_detection::{PeersFileError, RollbackDetector};
use super::snapshot_receive::SnapshotInbox;
use super::snapshots::SnapshotStore;
use super::state_hashes::StateHashes;
use super::state_machine::StateMachine;
use super::types::{self, DiskPosition, ProcessId, Raft};
use super::{
    Consensus, EventSink, GROUP, Liveness, NodeIdentity, SharedState, replay, snapshot_fetch,
    snapshots, vm_generation,
};
use crate::metrics::Metrics;
use crate::seed::Seed;
use crate::settings::{Storage, Timing};
use crate::tls::{PeerName, PeerTls, TlsError};

/// Entries in one append at most. With batches of 256 KiB, that stays below
/// [`PEER_MESSAGE_BYTES_MAX`].
const APPEND_ENTRIES_MAX: u64 = 64;

/// Named tasks that never return. The node runs them until it stops.
pub(crate) type Tasks = Vec<(&'static str, BoxFuture<'static, ()>)>;

/// Why consensus did not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(
        "the log begins after index {0}, no state on this disk reaches it, and there is no \
         other node to fetch one from: put the files in snapshots back"
    )]
    Alone(u64),
    #[error("the newest state's log id and membership do not decode: replace the node")]
    Meta(#[from] postcard::Error),
    #[error(transparent)]
    Format(#[from] Unreadable),
    #[error("the log cannot be read")]
    Log(#[from] epoch_store::ReadError),
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error("TLS to the other nodes cannot be set up")]
    Tls(#[from] TlsError),
    #[error("the record of the peers' votes and logs cannot be used")]
    RollbackDetector(#[from] PeersFileError),
    #[error("the heartbeat and election times are inconsistent: {0}")]
    Timing(#[from] openraft::ConfigError),
    #[error("Raft cannot start: {0}")]
    Core(String),
}

impl Consensus {
    /// Recovers the data folder and starts openraft, which does not campaign until
    /// [`Self::campaign`] allows it. `begun` is when this process started.
    ///
    /// If no stored state reaches the log, first fetches a peer's snapshot, however long that
    /// takes.
    pub(crate) async fn start(
        folder: &Path,
        seed: Seed,
        timing: Timing,
        storage: Storage,
        metrics: Metrics,
        event_sink: EventSink,
        begun: Duration,
    ) -> Result<(Self, Tasks), StartError> {
        let identity = NodeIdentity {
            cluster_id: seed.cluster_id,
            incarnation: seed.incarnation,
            group: GROUP,
            me: seed.node,
            process: ProcessId::draw(),
        };
        let owner = OwnerCheck::begin(folder, &seed)?;
        let name = PeerName {
            cluster_id: seed.cluster_id,
            node: seed.node,
        };
        let tls = PeerTls::open(folder, name)?;
        let found = recovered(folder, &seed, identity, &tls, storage).await?;
        let meta = found.meta.as_ref();
        replay::check_formats(&found.log.reader(), meta.map(|meta| meta.index))?;
        let applied = meta.map(snapshots::applied_of).transpose()?;
        let unusable = |error: types::StorageError| StartError::Core(error.to_string());
        let mut log = LogStore::new(found.log, seed.node, metrics.clone()).map_err(unusable)?;
        owner.finish(log.was_new(), applied.is_some())?;
        let applied = applied.unwrap_or_default();
        if let Some(state) = applied.last_log_id {
            log.continue_after(state).await.map_err(unusable)?;
        }
        let position = log.position();
        let start = *position.borrow();
        let detector = RollbackDetector::open(folder, seed.node, identity.process, start)?;
        let liveness = Liveness::new(seed.node, detector, begun);
        let gossip = Gossip {
            liveness: liveness.clone(),
            hashes: StateHashes::new(seed.node),
            position,
        };
        let snapshots = SnapshotStore::new(found.snapshots);
        let background = BackgroundWriter::start(found.checkpoint, liveness.clone());
        event_sink.skip_to(applied.index().unwrap_or(0));
        let state = SharedState::new(found.state, applied);
        let machine = StateMachine {
            state: state.clone(),
            snapshots: snapshots.clone(),
            hashes: gossip.hashes.clone(),
            background: background.clone(),
            event_sink,
            metrics: metrics.clone(),
            replays_to: start.last.map(|last| last.index),
        };
        machine.update_metrics(&state.write());
        let peers = Peers {
            identity,
            liveness: liveness.clone(),
            gossip,
            snapshots: snapshots.clone(),
            tls,
            channels: Arc::default(),
            outages: Outages::new(seed.node),
        };
        let config = Arc::new(config(&seed, timing)?);
        let raft = Raft::new(seed.node, config, peers.clone(), log.clone(), machine).await;
        let consensus = Self {
            raft: raft.map_err(|error| StartError::Core(error.to_string()))?,
            liveness,
            peers,
            seed: Arc::new(seed),
            state,
            snapshots,
            identity,
            writes: Arc::default(),
            inbox: SnapshotInbox::default(),
            heartbeat: Duration::from_millis(timing.heartbeat_ms),
            lease: Duration::from_millis(timing.election_max_ms),
            stopped: CancellationToken::new(),
        };
        consensus.liveness.set_voters(consensus.view_now().voters);
        let retention = Retention {
            consensus: consensus.clone(),
            storage,
            log,
            background,
            metrics: metrics.clone(),
            checkpointed: consensus.state.applied().index(),
        };
        let vm_generation = vm_generation::run(consensus.liveness.clone());
        let tasks = vec![
            ("pings", consensus.clone().watch_peers(metrics).boxed()),
            ("vm generation", vm_generation.boxed()),
            ("retention", retention.run().boxed()),
        ];
        Ok((consensus, tasks))
    }

    async fn watch_peers(self, metrics: Metrics) {
        tokio::join!(
            self.ping_peers(),
            self.campaign(),
            self.send_heartbeats(),
            self.watch_followers(&metrics),
            self.liveness.detector().persist()
        );
    }
}

/// Recovers log and state. Fetches a peer's snapshot if no stored state reaches the log.
async fn recovered(
    folder: &Path,
    seed: &Seed,
    identity: NodeIdentity,
    tls: &PeerTls,
    storage: Storage,
) -> Result<Recovered, StartError> {
    let options = LogOptions {
        segment_bytes_max: storage.log_segment_bytes,
        ..LogOptions::default()
    };
    loop {
        let fresh = State::new(seed.cluster_id, seed.incarnation, GROUP);
        let places = StorePaths::real(folder);
        let recovering =
            tokio::task::spawn_blocking(move || recovery::recover(&places, options, fresh));
        let found = recovering
            .await
            .map_err(|error| StartError::Core(error.to_string()))??;
        let short = match found {
            Recovery::Complete(recovered) => return Ok(*recovered),
            Recovery::Gap(short) => short,
        };
        if seed.nodes.len() == 1 {
            return Err(StartError::Alone(short.purged));
        }
        tracing::error!(
            node = seed.node,
            newest = short.index,
            purged = short.purged,
            "no state on this disk reaches the log: fetching a peer's snapshot"
        );
        let snapshots = SnapshotStore::new(short.snapshots);
        snapshot_fetch::fetch_snapshot(identity, tls, &seed.nodes, &snapshots, short.purged)
            .await?;
    }
}

fn config(seed: &Seed, timing: Timing) -> Result<openraft::Config, openraft::ConfigError> {
    let config = openraft::Config {
        cluster_name: seed.cluster_id.to_string(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        max_payload_entries: APPEND_ENTRIES_MAX,
        // `retention` decides when to snapshot and purge.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1,
        enable_elect: false,
        ..openraft::Config::default()
    };
    config.validate()
}

/// Why a node is lost, if its folder says that it is. Changes nothing.
pub(crate) fn remembered_loss(
    folder: &Path,
    node: NodeId,
) -> Result<Option<String>, PeersFileError> {
    let detector =
        RollbackDetector::open(folder, node, ProcessId::draw(), DiskPosition::default())?;
    Ok(detector.own_loss())
}
