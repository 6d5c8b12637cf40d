//! This file simulates the nodes' machines. Each has a simulated disk and clocks, and runs a real
//! node.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use epoch_core::{
    BundleKey, ClusterId, FirstTerms, NodeId, RootKey, SigningKey, Verifier, VerifyingKey,
};
use epochd_api::{ClientService, PeerService};
use epochd_consensus::offline::StoredAddresses;
use epochd_consensus::timing::Timing;
use epochd_consensus::{Addresses, Inspection, Simulated, Storage, clock};
use epochd_machine::Format;
use epochd_net::connections::{Http2Limits, serve};
use epochd_net::tls::PeerName;
use epochd_node::bootstrap::{BootstrapFile, FirstOperator, FirstTrust};
use epochd_node::login::token_hash::hash_of_token;
use epochd_node::{Foundation, HistorySettings, Keys, Node, NodeConfig, Program as _};
use epochd_store::recovery::StorePaths;
use epochd_store::{DiskFault, FileSystem as _, FolderLock, Repeat, SimFs};
use tempfile::TempDir;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use uuid::Uuid;

use crate::constants::{FIRST_WALL, INCARNATION};
use crate::network::{Network, SimDialer};
use crate::process::{Process, SimulatedProgram};
use crate::{Millis, copies};

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(1));
/// The operator's name, and also its token.
pub(crate) const OPERATOR: &str = "root";
const FOLDER: &str = "/data";
/// The boot clock when a run begins.
const FIRST_BOOT: Duration = Duration::from_secs(1_000);
/// Small storage limits, so that nodes write snapshots, purge their logs and send snapshots within
/// one run.
const STORAGE: Storage = Storage {
    snapshot_log_bytes: Some(8 << 10),
    log_segment_bytes: 16 << 10,
};

/// Returns a node's addresses, which are only names in the simulated network. They are loopback
/// addresses because clients send a token in plaintext only to loopback.
pub(crate) fn addresses(node: NodeId) -> Addresses {
    Addresses {
        client: format!("127.0.0.{node}:7600"),
        peer: format!("127.0.0.{node}:7610"),
        admin: format!("127.0.0.{node}:7620"),
    }
}

/// Returns new addresses in which each node has the original peer address of the next node. So
/// every old address reaches a wrong node.
pub(crate) fn rotated_addresses(count: NodeId) -> BTreeMap<NodeId, Addresses> {
    let rotated = |node| Addresses {
        peer: addresses(node % count + 1).peer,
        ..addresses(node)
    };
    (1..=count).map(|node| (node, rotated(node))).collect()
}

fn signing_key(node: NodeId) -> SigningKey {
    SigningKey::from_seed(&[u8::try_from(node).unwrap(); 32]).unwrap()
}

pub(crate) fn root_key() -> RootKey {
    RootKey::from_seed(CLUSTER, INCARNATION, &[99; 32]).unwrap()
}

/// The bootstrap files of a new cluster.
pub(crate) fn bootstrap_files(
    size: NodeId,
    has_operator: bool,
) -> impl Iterator<Item = BootstrapFile> {
    let key = |node| BundleKey {
        node,
        key: signing_key(node).verifying_key().clone(),
        since_s: 0,
    };
    let terms = FirstTerms {
        issued_at_s: FIRST_WALL.as_secs(),
        lifetime_s: 30 * 86_400,
        max_age_s: 10,
    };
    let bundle = root_key().sign_first(terms, (1..=size).map(key).collect());
    let trust = FirstTrust {
        bundle: bundle.unwrap(),
        operator: has_operator.then(|| FirstOperator {
            principal: OPERATOR.parse().unwrap(),
            token: hash_of_token(OPERATOR),
        }),
    };
    let nodes: BTreeMap<_, _> = (1..=size).map(|node| (node, addresses(node))).collect();
    (1..=size).map(move |node| {
        let mut bootstrap = BootstrapFile::new(node, nodes.clone(), &trust);
        bootstrap.raise_to = Some(Format::NEWEST.0);
        bootstrap
    })
}

/// Builds the verifier that a guarded resource would use. It trusts the keys of `nodes`, and the
/// keys in `restored`.
pub(crate) fn verifier(nodes: impl Iterator<Item = NodeId>, restored: &[VerifyingKey]) -> Verifier {
    let keys = nodes.map(|node| signing_key(node).verifying_key().clone());
    Verifier::new(CLUSTER, keys.chain(restored.iter().cloned()).collect())
}

pub(crate) struct NodeMachine {
    bootstrap: BootstrapFile,
    /// The folder with the node's signing keys. It is on the real disk, not the simulated one.
    keys: TempDir,
    pub(crate) disk: SimFs,
    pub(crate) flush: Millis,
    /// The extra time that a flush takes if it begins in this step.
    pub(crate) flush_jitter: Millis,
    pub(crate) disk_hangs: bool,
    /// Whether this process may have seen its disk fail.
    pub(crate) may_have_failed: bool,
    /// The node's state after its last step.
    pub(crate) seen: Inspection,
    pub(crate) stall: Millis,
    pub(crate) clock_ahead_ms: i64,
    /// How much faster than real time both clocks run, in parts per million.
    pub(crate) drift_ppm: u64,
    pub(crate) process: Option<Process>,
    process_id: u64,
    node: Arc<OnceLock<Arc<Node>>>,
}

impl NodeMachine {
    pub(crate) fn new(bootstrap: BootstrapFile, flush: Millis) -> Self {
        let keys = tempfile::tempdir().unwrap();
        let key = signing_key(bootstrap.node);
        let file = keys.path().join(format!("keys/{}.p8", key.id()));
        std::fs::create_dir(file.parent().unwrap()).unwrap();
        std::fs::write(file, key.to_pkcs8().unwrap()).unwrap();
        let disk = SimFs::new(bootstrap.node);
        disk.create_folder(Path::new(FOLDER)).unwrap();
        Self {
            bootstrap,
            keys,
            disk,
            flush,
            flush_jitter: 0,
            disk_hangs: false,
            may_have_failed: false,
            seen: Inspection::default(),
            stall: 0,
            clock_ahead_ms: 0,
            drift_ppm: 0,
            process: None,
            process_id: 0,
            node: Arc::default(),
        }
    }

    /// A machine with the keys and the data from a folder on the real disk.
    pub(crate) fn from_folder(bootstrap: BootstrapFile, folder: &Path) -> Self {
        let machine = Self::new(bootstrap, 0);
        let keys = machine.keys.path().join("keys");
        std::fs::remove_dir_all(&keys).unwrap();
        std::fs::rename(folder.join("keys"), keys).unwrap();
        copy_in(folder, &machine.disk, Path::new(FOLDER));
        machine
    }

    /// The node, once its process has started it.
    pub(crate) fn node(&self) -> Option<&Arc<Node>> {
        self.node.get()
    }

    /// Makes this machine's clocks and disk those of the current thread.
    pub(crate) fn enter(&self, now: Millis) {
        let elapsed = Duration::from_nanos(now * (1_000_000 + self.drift_ppm));
        let wall_ms = clock::ms(FIRST_WALL).saturating_add_signed(self.clock_ahead_ms);
        let machine = Simulated {
            boot: FIRST_BOOT + elapsed,
            wall: Duration::from_millis(wall_ms) + elapsed,
            flush: Duration::from_millis(self.flush + self.flush_jitter),
            disk_hangs: self.disk_hangs,
            stall: Duration::from_millis(self.stall),
            random: self.process_id,
        };
        machine.enter();
    }

    pub(crate) fn start(&mut self, network: &Network, process_id: u64) {
        self.process_id = process_id;
        self.enter(network.now());
        let foundation = Foundation {
            bootstrap: self.bootstrap.clone(),
            keys: Keys::open(self.keys.path(), self.bootstrap.node).unwrap(),
            paths: StorePaths {
                fs: self.disk.shared(),
                folder: FOLDER.into(),
                state_cache: None,
            },
            lock: FolderLock::acquire(&self.disk, Path::new(FOLDER)).unwrap(),
            begun: clock::boot(),
            peer_tls: None,
            dialer: Arc::new(SimDialer(network.clone(), self.bootstrap.node)),
        };
        let main = run(foundation, network.clone(), Arc::clone(&self.node));
        self.process = Some(Process::start(process_id, network.now(), main));
    }

    /// Ends the process. The next process starts on `disk`.
    pub(crate) fn crash(&mut self, disk: SimFs) {
        self.process = None;
        self.node = Arc::default();
        self.disk = disk;
        self.may_have_failed = false;
        self.seen = Inspection::default();
    }

    /// Ends the process, and stores `moves` on its disk. `epochd move` does the same in a cluster
    /// that still has its original members.
    pub(crate) fn stop_and_move(&mut self, moves: BTreeMap<NodeId, Addresses>) {
        self.crash(self.disk.restart_process());
        self.heal(self.flush);
        let bootstrap = self.bootstrap.for_consensus();
        let stored =
            StoredAddresses::read_on(self.disk.shared(), Path::new(FOLDER), &bootstrap, None);
        stored.unwrap().store_moves(moves).unwrap();
    }

    /// Ends all faults of this machine.
    pub(crate) fn heal(&mut self, flush: Millis) {
        self.flush = flush;
        self.disk_hangs = false;
        self.stall = 0;
        self.clock_ahead_ms = 0;
        self.disk
            .fail_at(u64::MAX / 2, DiskFault::Broken, Repeat::Once);
    }

    /// Makes every disk operation fail, starting with operation number `first`.
    pub(crate) fn fail_disk(&mut self, fault: DiskFault, first: u64) {
        self.disk.fail_at(first, fault, Repeat::Forever);
        self.may_have_failed = true;
    }

    /// Copies the disk, as a snapshot of its volume would.
    pub(crate) fn copy_disk(&self) -> SimFs {
        let copy = SimFs::new(self.bootstrap.node);
        copy.create_folder(Path::new(FOLDER)).unwrap();
        for file in self.disk.files() {
            copy.create_folder(file.parent().unwrap()).unwrap();
            copy.put(&file, &self.disk.read(&file).unwrap()).unwrap();
        }
        copy
    }
}

fn copy_in(real: &Path, disk: &SimFs, to: &Path) {
    disk.create_folder(to).unwrap();
    for entry in std::fs::read_dir(real).unwrap().map(Result::unwrap) {
        let from = entry.path();
        let to = to.join(entry.file_name());
        match from.is_dir() {
            true => copy_in(&from, disk, &to),
            false => disk.put(&to, &std::fs::read(from).unwrap()).unwrap(),
        }
    }
}

/// Runs a node's process, with its listeners for peers and clients.
async fn run(foundation: Foundation, network: Network, started: Arc<OnceLock<Arc<Node>>>) {
    epochd_node::use_tiny_bounds();
    let config = NodeConfig {
        timing: Timing::new(Timing::HEARTBEAT_MS, Timing::ELECTION_MS).unwrap(),
        storage: STORAGE,
        collector: None,
        history: HistorySettings::default(),
        task_retention: epochd_machine::TaskRetention::default(),
        issuer_credentials: Vec::new(),
        timed_calls: epochd_api::timed_calls().collect(),
        program: &SimulatedProgram,
    };
    let tasks = TaskTracker::new();
    let stop = CancellationToken::new();
    let node = Node::start(foundation, config, &tasks, &stop).await;
    let node = node.unwrap_or_else(|error| SimulatedProgram.stop(&format!("{error:#}")));
    // Unlike `epochd`, the simulated node does not ask its peers for its own address before it
    // listens. So it often starts at an outdated address.
    let own = node.consensus.take_own_addresses();
    let listen = |address| UnboundedReceiverStream::new(network.listen(node.id, address));

    let peers = PeerService::new(&node);
    let respond = move |node, request| {
        let cluster_id = CLUSTER;
        peers
            .clone()
            .respond_to(PeerName { cluster_id, node }, request)
    };
    let limits = Http2Limits::PEER;
    let accepted = listen(&own.peer);
    tokio::spawn(serve(
        accepted,
        limits,
        respond,
        tasks.clone(),
        stop.clone(),
    ));

    let clients = ClientService::new(&node, Routes::default());
    let tapped = network.clone();
    let respond = move |from, request| clients.clone().respond(copies::tap(&tapped, from, request));
    let limits = Http2Limits::CLIENT;
    let accepted = listen(&own.client);
    tokio::spawn(serve(accepted, limits, respond, tasks, stop));
    started.set(node).unwrap();
}
