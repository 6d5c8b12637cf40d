//! These tests need both real nodes with peer listeners and access to the nodes' internal state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::offline::init::{InitOptions, create_cluster};
use epoch_core::NodeId;
use epoch_proto::raft::PingRequest;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use epochd_api::PeerService;
use epochd_consensus::{Addresses, ChangeError, Dialer as _, Traffic};
use epochd_net::connections::{Connections, Http2Limits, serve};
use epochd_net::tls::{PeerTls, incoming};
use epochd_node::{Foundation, Node, try_to_serve, use_tiny_bounds};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::settings::{NodeArgs, TraceArgs, Tuning};

const POLL: Duration = Duration::from_millis(100);

/// Nodes in this process, with peer listeners only.
struct Cluster {
    nodes: Vec<Arc<Node>>,
    tls: Vec<PeerTls>,
    tasks: TaskTracker,
    stop: CancellationToken,
    folder: TempDir,
}

impl Cluster {
    async fn start(size: NodeId) -> Self {
        use_tiny_bounds();
        let mut cluster = Self {
            nodes: Vec::new(),
            tls: Vec::new(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            folder: tempfile::tempdir().unwrap(),
        };
        let mut listeners = Vec::new();
        let mut members = BTreeMap::new();
        for id in 1..=size {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addresses = Addresses {
                client: format!("127.0.0.1:{id}"),
                peer: listener.local_addr().unwrap().to_string(),
                admin: format!("127.0.0.1:1{id}"),
            };
            members.insert(id, addresses);
            listeners.push(listener);
        }
        let folders =
            create_cluster(cluster.folder.path(), &members, &InitOptions::open()).unwrap();
        for (folder, listener) in folders.into_iter().zip(listeners) {
            cluster.start_node(folder, listener).await;
        }
        cluster
    }

    async fn start_node(&mut self, data_dir: PathBuf, peers: TcpListener) {
        let args = NodeArgs::new(data_dir, Tuning::default(), TraceArgs::default());
        let settings = args.settings().unwrap();
        let (foundation, tls) = Foundation::open(&settings.data_dir).unwrap();
        self.tls.push(tls.clone());
        let node = Node::start(foundation, settings.node_config(), &self.tasks, &self.stop).await;
        let node = node.unwrap();
        let connections = Connections::new(node.metrics.peer_connections.clone(), 64);
        let failed = node.metrics.handshakes_failed.clone();
        let incoming = incoming(peers, tls, connections, failed);
        let service = PeerService::new(&node);
        let respond = move |peer, request| service.clone().respond_to(peer, request);
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        tokio::spawn(serve(incoming, Http2Limits::PEER, respond, tasks, stop));
        self.nodes.push(node);
    }

    /// Waits until `find` finds something on one of the nodes.
    async fn wait_for<T>(&self, find: impl Fn(&Node) -> Option<T>) -> (&Node, T) {
        loop {
            for node in &self.nodes {
                if let Some(found) = find(node) {
                    return (node, found);
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Stops all nodes. That must precede the removal of their folders, or a running node would end
    /// the process.
    async fn stop(self) {
        self.stop.cancel();
        for node in &self.nodes {
            node.consensus.stop().await;
        }
        self.tasks.close();
        self.tasks.wait().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_finishes_a_change_of_the_voters() {
    let cluster = Cluster::start(3).await;
    let (leader, leadership) = cluster.wait_for(Node::serving).await;
    let others = cluster.nodes.iter().filter(|node| node.id != leader.id);
    let others: Vec<_> = others.map(|node| node.id).collect();
    let voters = BTreeSet::from([leader.id, others[0]]);
    leader.consensus.half_change_voters(voters.clone());
    let sets = |node: &Node| node.consensus.view_now().voters.sets().to_vec();
    // Wait until the other nodes have the joint configuration, because any of them may lead next.
    for &other in &others {
        let is_joint = |node: &Node| (node.id == other && sets(node).len() == 2).then_some(());
        cluster.wait_for(is_joint).await;
    }
    leader.consensus.step_down(leadership).await;
    let is_finished = |node: &Node| node.id == leader.id && sets(node) == [voters.clone()];
    cluster
        .wait_for(|node| is_finished(node).then_some(()))
        .await;

    // The dropped node's keys stay trusted until an operator removes the node, so the status must
    // ask for that.
    let is_applied = |node: &Node| node.id == leader.id && node.state.read().members().len() == 2;
    cluster
        .wait_for(|node| is_applied(node).then_some(()))
        .await;
    let findings = leader.status(None).health.unwrap().findings;
    let found = findings
        .iter()
        .find(|finding| finding.kind == "node_half_removed");
    let command = format!("epochctl member remove {}", others[1]);
    assert!(found.unwrap().action.contains(&command), "{findings:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_was_planned_on_an_outdated_view_is_refused() {
    let cluster = Cluster::start(1).await;
    let (node, first) = cluster.wait_for(Node::serving).await;
    let consensus = &node.consensus;
    let voters = BTreeSet::from([node.id]);

    let planned_on = consensus.view_now();
    consensus
        .set_voters(&planned_on, voters.clone())
        .await
        .unwrap();
    let changed = |node: &Node| {
        Some(node.consensus.view_now()).filter(|view| view.membership > planned_on.membership)
    };
    let (_, current) = cluster.wait_for(changed).await;
    let refused = consensus.set_voters(&planned_on, voters.clone()).await;
    assert!(matches!(refused, Err(ChangeError::UnderWay)), "{refused:?}");

    consensus.step_down(first).await;
    let later = |node: &Node| node.serving().filter(|leadership| *leadership > first);
    cluster.wait_for(later).await;
    let refused = consensus.set_voters(&current, voters).await;
    assert!(
        matches!(refused, Err(ChangeError::NotLeader)),
        "{refused:?}"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recall_that_outlasts_its_leadership_does_not_stop_the_next() {
    let cluster = Cluster::start(1).await;
    let (node, ended) = cluster.wait_for(Node::serving).await;
    node.consensus.step_down(ended).await;
    let later = |node: &Node| node.serving().filter(|leadership| *leadership > ended);
    let (_, current) = cluster.wait_for(later).await;

    assert!(!try_to_serve(node, ended));

    assert_eq!(node.serving(), Some(current));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_ends_of_a_peer_connection_are_the_nodes_in_their_certificates() {
    let cluster = Cluster::start(3).await;
    let [one, two, three] = &cluster.nodes[..] else {
        panic!("not three nodes")
    };
    // Node 2 calls the address of node 1.
    let ping = async |dialled, sender: &Node| {
        let address = one.bootstrap.addresses().peer;
        let channel = two.consensus.channel(dialled, &address, Traffic::Waits);
        let ping = PingRequest {
            envelope: Some(sender.consensus.envelope(dialled)),
            ..PingRequest::default()
        };
        PeerServiceClient::new(channel.unwrap()).ping(ping).await
    };
    ping(1, two).await.unwrap();
    let refused = ping(1, three).await.unwrap_err();
    assert!(refused.message().contains("certificate"), "{refused}");
    let why = cluster.tls[1]
        .refusal(&ping(3, two).await.unwrap_err())
        .unwrap();
    assert!(why.contains("of node 1, and not of node 3"), "{why}");
    cluster.stop().await;
}
