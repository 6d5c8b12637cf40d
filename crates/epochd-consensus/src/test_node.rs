//! Test fixtures: nodes of one cluster in one process, with only consensus and a peer listener.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{ClusterId, Incarnation, NodeId};
use epochd_machine::{State, StateEvent};
use epochd_store::LogOptions;
use epochd_store::recovery::StorePaths;
use openraft::EntryPayload;
use tempfile::TempDir;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Status};
use uuid::Uuid;

use crate::peers::identity::NodeIdentity;
use crate::peers::link::PeerLink;
use crate::protocol::Protocol;
use crate::protocol::rollback::{Remembered, RollbackDetector};
use crate::shared_protocol::{ProtocolNow, SharedProtocol};
use crate::timing::{QUIET, Timing};
use crate::type_config::LogEntry;
use crate::types::{Addresses, AppliedMeta, DiskPosition, LeaderId, LogId, ProcessId};
use crate::{Bootstrap, Config, Consensus, Dialer, Host, Sender, Storage, clock};

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(1));
const INCARNATION: Incarnation = Incarnation(Uuid::from_u128(2));
const NODES: NodeId = 3;

pub(crate) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(crate) fn empty_state() -> State {
    State::new(CLUSTER, INCARNATION, 0)
}

/// Returns the log id of an entry that node 1 wrote as leader in `term`.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId::new(term, 1), index)
}

pub(crate) fn blank(term: u64, index: u64) -> LogEntry {
    LogEntry {
        log_id: log_id(term, index),
        payload: EntryPayload::Blank,
    }
}

/// Returns the detector of a new process that starts with `start` on its disk, and has no `peers.json`.
pub(crate) fn new_detector(id: NodeId, start: DiskPosition) -> RollbackDetector {
    RollbackDetector::new(id, ProcessId::draw(), start, Remembered::default())
}

/// Returns the protocol of one of three voters. Its process is new, but already past its quiet second.
pub(crate) fn new_protocol(id: NodeId, start: DiskPosition) -> SharedProtocol {
    let begun = clock::boot() - QUIET;
    let mut protocol = Protocol::new(new_detector(id, start), Timing::default(), begun);
    protocol.voters = (1..=NODES).collect();
    SharedProtocol::new(protocol)
}

pub(crate) fn bootstrap(node: NodeId, cluster_id: ClusterId) -> Bootstrap {
    Bootstrap {
        cluster_id,
        incarnation: INCARNATION,
        node,
        nodes: (1..=NODES).map(|id| (id, Addresses::default())).collect(),
        may_begin: true,
    }
}

pub(crate) fn identity(me: NodeId) -> NodeIdentity {
    NodeIdentity {
        cluster_id: CLUSTER,
        incarnation: INCARNATION,
        group: 0,
        me,
        process: ProcessId::draw(),
    }
}

#[derive(Debug)]
pub(crate) struct TestHost;

impl Host for TestHost {
    fn applied(&self, _: u64, _: Vec<StateEvent>, _: bool) {}

    fn skipped_to(&self, _: u64, _: &State) {}

    fn saving(&self) {}

    fn flushed(&self, _: Duration) {}

    fn stop(&self, why: &str) -> ! {
        panic!("the node stops: {why}")
    }
}

/// A dialer that connects in plaintext. It identifies its node by sending the node id as the user
/// agent, in place of a certificate.
#[derive(Debug)]
pub(crate) struct TestDialer(pub(crate) NodeId);

impl Dialer for TestDialer {
    fn dial(&self, _: NodeId, endpoint: Endpoint, _: crate::ConnectTries) -> Channel {
        let endpoint = endpoint.user_agent(self.0.to_string()).unwrap();
        endpoint.connect_lazy()
    }

    fn refusal(&self, _: &Status) -> Option<String> {
        None
    }
}

fn authenticate(mut request: Request<()>) -> Result<Request<()>, Status> {
    let agent = request.metadata().get("user-agent").unwrap();
    let node = agent.to_str().unwrap().split(' ').next().unwrap();
    let sender = Sender(node.parse().unwrap());
    request.extensions_mut().insert(sender);
    Ok(request)
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let copy = to.join(entry.file_name());
        match entry.path().is_dir() {
            true => copy_folder(&entry.path(), &copy),
            false => drop(std::fs::copy(entry.path(), copy).unwrap()),
        }
    }
}

pub(crate) struct TestNode {
    pub(crate) id: NodeId,
    pub(crate) consensus: Consensus,
    pub(crate) addresses: Addresses,
    folder: TempDir,
}

impl TestNode {
    /// Starts a node on an empty disk. The node is already past its quiet second.
    pub(crate) async fn start(id: NodeId) -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self::start_in(folder, id).await
    }

    /// Starts the same node again, on a copy of its disk as it is now.
    pub(crate) async fn after_a_crash(&self) -> Self {
        let folder = tempfile::tempdir().unwrap();
        copy_folder(self.folder.path(), folder.path());
        Self::start_in(folder, self.id).await
    }

    async fn start_in(folder: TempDir, id: NodeId) -> Self {
        let config = Config {
            bootstrap: bootstrap(id, CLUSTER),
            paths: StorePaths::real(folder.path()),
            begun: clock::boot() - QUIET,
            timing: Timing::default(),
            storage: Storage {
                snapshot_log_bytes: None,
                log_segment_bytes: LogOptions::default().segment_bytes_max,
            },
            host: Arc::new(TestHost),
            dialer: Arc::new(TestDialer(id)),
        };
        let (consensus, _) = Consensus::start(config).await.unwrap();
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let addresses = Addresses {
            peer: incoming.local_addr().unwrap().to_string(),
            ..Addresses::default()
        };
        let service = InterceptedService::new(consensus.peer_service(), authenticate);
        let server = Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(incoming.with_nodelay(Some(true))));
        Self {
            id,
            consensus,
            addresses,
            folder,
        }
    }

    /// Starts nodes 1 and 2, and lets them verify each other.
    pub(crate) async fn pair() -> (Self, Self) {
        let one = Self::start(1).await;
        let two = Self::start(2).await;
        one.ping(&two).await;
        one.ping(&two).await;
        (one, two)
    }

    pub(crate) fn protocol(&self) -> ProtocolNow<'_> {
        self.consensus.protocol()
    }

    pub(crate) async fn ping(&self, other: &Self) {
        self.consensus.ping(other.id, &other.addresses.peer).await;
    }

    pub(crate) fn link_to(&self, other: &Self) -> PeerLink {
        let address = other.addresses.peer.clone();
        PeerLink::new(self.consensus.peers.clone(), other.id, address)
    }

    /// Writes a snapshot of an empty state at `index` of term 2.
    pub(crate) fn make_snapshot(&self, index: u64) {
        let snapshots = &self.consensus.snapshots;
        let state = empty_state();
        let last_log_id = Some(log_id(2, index));
        let membership = Default::default();
        let applied = AppliedMeta {
            last_log_id,
            membership,
        };
        snapshots.write(&state, &applied, &mut || ()).unwrap();
    }

    /// Flips a bit in the middle of the node's snapshot.
    pub(crate) fn damage_snapshot(&self) {
        let folder = self.folder.path().join("snapshots");
        let file = std::fs::read_dir(folder).unwrap().next().unwrap().unwrap();
        let mut bytes = std::fs::read(file.path()).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(file.path(), bytes).unwrap();
    }
}
