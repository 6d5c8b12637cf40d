//! Test fixtures: nodes of one cluster in one process, with only consensus and a peer listener.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::OnceLock;

use epoch_core::{ClusterId, Incarnation, NodeId};
use epoch_machine::State;
use futures::FutureExt as _;
use openraft::EntryPayload;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tower::ServiceExt as _;
use uuid::Uuid;

use super::identity::NodeIdentity;
use super::peer_link::PeerLink;
use super::rollback_detection::RollbackDetector;
use super::types::{AppliedMeta, DiskPosition, LeaderId, LogEntry, LogId, ProcessId};
use super::{Consensus, EventSink, Liveness, QUIET};
use crate::addresses::Addresses;
use crate::clock;
use crate::connections::{Connections, Http2Limits, serve};
use crate::metrics::Metrics;
use crate::notices::Notices;
use crate::offline::inspect::copy_folder;
use crate::seed::FirstTrust;
use crate::seed::Seed;
use crate::settings::Tuning;
use crate::tls::PeerCa;
use crate::tls::{PeerCertificates, PeerName, PeerTls, incoming};
use crate::watch::Watches;

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(1));
const INCARNATION: Incarnation = Incarnation(Uuid::from_u128(2));
const NODES: NodeId = 3;

pub(crate) fn empty_state() -> State {
    State::new(CLUSTER, INCARNATION, 0)
}

/// An entry of node 1's leadership in `term`.
pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId::new(term, 1), index)
}

pub(super) fn blank(term: u64, index: u64) -> LogEntry {
    LogEntry {
        log_id: log_id(term, index),
        payload: EntryPayload::Blank,
    }
}

/// The detector of a new process that starts with `start` on its disk, and has no `peers.json`.
pub(super) fn new_detector(id: NodeId, start: DiskPosition) -> RollbackDetector {
    RollbackDetector::open(Path::new("/nonexistent"), id, ProcessId::draw(), start).unwrap()
}

/// The liveness of a new process that is past its quiet second.
pub(super) fn new_liveness(id: NodeId, start: DiskPosition) -> Liveness {
    Liveness::new(id, new_detector(id, start), clock::boot() - QUIET)
}

pub(super) fn seed(id: NodeId, cluster: ClusterId) -> Seed {
    let nodes: BTreeMap<_, _> = (1..=NODES).map(|id| (id, Addresses::default())).collect();
    let trust = FirstTrust::of_test(cluster, INCARNATION, nodes.keys().copied());
    Seed::new(id, nodes, &trust)
}

pub(super) fn identity(me: NodeId) -> NodeIdentity {
    NodeIdentity {
        cluster_id: CLUSTER,
        incarnation: INCARNATION,
        group: 0,
        me,
        process: ProcessId::draw(),
    }
}

/// Writes the certificates of node `id` into `folder`.
fn certify(id: NodeId, folder: &Path) {
    static PEERS: OnceLock<PeerCertificates> = OnceLock::new();
    let peers = PEERS.get_or_init(|| {
        let out = tempfile::tempdir().unwrap();
        PeerCertificates::begin(out.path(), CLUSTER, &PeerCa::default()).unwrap()
    });
    peers.write(id, folder).unwrap();
}

pub(super) fn tls(id: NodeId) -> PeerTls {
    let folder = tempfile::tempdir().unwrap();
    certify(id, folder.path());
    let name = PeerName {
        cluster_id: CLUSTER,
        node: id,
    };
    PeerTls::open(folder.path(), name).unwrap()
}

impl Consensus {
    pub(crate) fn serve_peers(&self, listener: TcpListener) {
        let metrics = Metrics::new(self.identity.me);
        let connections = Connections::new(metrics.peer_connections, 64);
        let terms = self.tls().clone();
        let incoming = incoming(listener, terms, connections, metrics.handshakes_failed);
        let raft = self.peer_service();
        let respond = move |peer: PeerName, mut request: axum::http::Request<_>| {
            request.extensions_mut().insert(peer);
            raft.clone().oneshot(request).map(Result::unwrap)
        };
        let (tasks, stop) = Default::default();
        tokio::spawn(serve(incoming, Http2Limits::PEER, respond, tasks, stop));
    }

    /// Enters the joint configuration and stays there, as if the leader died halfway.
    pub(crate) fn half_change_voters(&self, voters: BTreeSet<NodeId>) {
        let changing = self.raft.change_membership(voters, false);
        assert!(changing.now_or_never().is_none());
    }
}

pub(super) struct TestNode {
    pub(super) id: NodeId,
    pub(super) consensus: Consensus,
    pub(super) addresses: Addresses,
    folder: TempDir,
}

impl TestNode {
    /// A node on an empty disk, already past its quiet second.
    pub(super) async fn start(id: NodeId) -> Self {
        let folder = tempfile::tempdir().unwrap();
        certify(id, folder.path());
        Self::start_in(folder, id).await
    }

    /// The same node again, on a copy of its disk as it is now.
    pub(super) async fn after_a_crash(&self) -> Self {
        let folder = tempfile::tempdir().unwrap();
        copy_folder(self.folder.path(), folder.path()).unwrap();
        Self::start_in(folder, self.id).await
    }

    async fn start_in(folder: TempDir, id: NodeId) -> Self {
        let (seed, metrics, tuning) = (seed(id, CLUSTER), Metrics::new(id), Tuning::default());
        let (timing, storage) = (tuning.timing().unwrap(), tuning.storage().unwrap());
        let (events, _) = EventSink::new(Watches::default(), Notices::default());
        let begun = clock::boot() - QUIET;
        let started =
            Consensus::start(folder.path(), seed, timing, storage, metrics, events, begun);
        let (consensus, _) = started.await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = Addresses {
            peer: listener.local_addr().unwrap().to_string(),
            ..Addresses::default()
        };
        consensus.serve_peers(listener);
        Self {
            id,
            consensus,
            addresses,
            folder,
        }
    }

    /// Nodes 1 and 2, which have verified each other.
    pub(super) async fn pair() -> (Self, Self) {
        let (one, two) = (Self::start(1).await, Self::start(2).await);
        one.ping(&two).await;
        one.ping(&two).await;
        (one, two)
    }

    pub(super) fn detector(&self) -> &RollbackDetector {
        self.consensus.liveness.detector()
    }

    pub(super) async fn ping(&self, other: &Self) {
        self.consensus.ping(other.id, &other.addresses.peer).await;
    }

    pub(super) fn link_to(&self, other: &Self) -> PeerLink {
        let address = other.addresses.peer.clone();
        PeerLink::new(self.consensus.peers.clone(), other.id, address)
    }

    /// Writes a snapshot of an empty state at `index` of term 2.
    pub(super) fn make_snapshot(&self, index: u64) {
        let (snapshots, state) = (&self.consensus.snapshots, empty_state());
        let (last_log_id, membership) = (Some(log_id(2, index)), Default::default());
        let applied = AppliedMeta {
            last_log_id,
            membership,
        };
        snapshots.write(&state, &applied, &mut || ()).unwrap();
    }

    /// Flips a bit in the middle of its snapshot.
    pub(super) fn damage_snapshot(&self) {
        let folder = self.folder.path().join("snapshots");
        let file = std::fs::read_dir(folder).unwrap().next().unwrap().unwrap();
        let mut bytes = std::fs::read(file.path()).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(file.path(), bytes).unwrap();
    }
}
