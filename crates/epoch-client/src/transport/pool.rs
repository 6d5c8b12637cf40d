//! The nodes that a client knows, and which one gets the next try.

mod deposed;
mod hint;
mod lookup;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use epoch_os::resolver::Resolver;
use epoch_proto::ClusterName;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataMap;

use self::hint::HintCheck;
use super::batch::Batcher;
use super::channel::{Channel, ChannelTarget};
use super::dialer::Dialer;
use super::endpoint::Endpoint;
use super::greeting::{AddressSource, HomeCluster};
use super::options::Options;
use super::retry::{TryOutcome, classify};
use super::tls::Tls;
use crate::error::Error;
use crate::sync::lock;

/// The most long calls on one connection. Load balancers commonly allow 100 to 128 streams.
const LONG_CALLS_PER_CONNECTION_MAX: usize = 100;

/// One node and the connections to it.
#[derive(Debug)]
pub(crate) struct RemoteNode {
    pub(crate) endpoint: Endpoint,
    /// The channel for calls that are answered at once.
    pub(crate) channel: Channel,
    pub(super) batcher: Arc<Batcher>,
    target: Arc<ChannelTarget>,
    /// The channels for long calls. Each long call holds a clone of its channel's `Arc`.
    long_call_channels: Mutex<Vec<Arc<Channel>>>,
}

impl RemoteNode {
    /// Returns a connection for a long call: a waiting acquire or a stream. Keep it until the call
    /// ends. This method also closes idle connections.
    ///
    /// Servers limit the streams of an HTTP/2 connection and silently hold back the rest. So long
    /// calls share no connection with short ones, and many long calls use several.
    pub(crate) fn long_call_channel(&self) -> Arc<Channel> {
        let mut channels = lock(&self.long_call_channels);
        let has_room =
            |channel: &&Arc<Channel>| Arc::strong_count(channel) <= LONG_CALLS_PER_CONNECTION_MAX;
        let with_room = channels.iter().find(has_room).map(Arc::clone);
        channels.retain(|channel| Arc::strong_count(channel) > 1);
        with_room.unwrap_or_else(|| {
            let channel = Arc::new(Channel::new(&self.target));
            channels.push(Arc::clone(&channel));
            channel
        })
    }
}

/// The settings and shared state from which all nodes of a pool are built.
#[derive(Debug)]
struct NodeConnector {
    options: Options,
    has_one_endpoint: bool,
    home: Arc<HomeCluster>,
    resolver: Arc<Resolver>,
    runtime: Handle,
}

impl NodeConnector {
    /// Returns a copy whose connections run in the current runtime.
    fn in_this_runtime(&self) -> Self {
        Self {
            options: self.options.clone(),
            has_one_endpoint: self.has_one_endpoint,
            home: Arc::clone(&self.home),
            resolver: Arc::clone(&self.resolver),
            runtime: Handle::current(),
        }
    }

    fn node(&self, endpoint: Endpoint, source: AddressSource) -> Result<Arc<RemoteNode>, Error> {
        let target = Arc::new(ChannelTarget {
            dialer: Dialer::new(endpoint.clone(), &self.options, Arc::clone(&self.resolver))?,
            source,
            is_sole_endpoint: self.has_one_endpoint && source != AddressSource::LeaderHint,
            home: Arc::clone(&self.home),
            runtime: self.runtime.clone(),
        });
        let channel = Channel::new(&target);
        Ok(Arc::new(RemoteNode {
            endpoint,
            batcher: Batcher::new(channel.clone()),
            channel,
            target,
            long_call_channels: Mutex::default(),
        }))
    }
}

/// The configured nodes, and the leader that the last answer named.
#[derive(Debug)]
pub(crate) struct NodePool {
    configured: Vec<Arc<RemoteNode>>,
    connector: NodeConnector,
    route: Arc<Route>,
    /// Whether a lookup has ever found an endpoint's address.
    has_address: AtomicBool,
    /// A lock that lets only one call at a time ask the other nodes whether a silent leader has
    /// been replaced.
    asking: tokio::sync::Mutex<()>,
    /// Closed when the runtime that drives the connections shuts down.
    runtime: oneshot::Sender<()>,
}

/// The choice of the node that gets the next call. The background checks of leader hints share this
/// state.
#[derive(Debug, Default)]
struct Route {
    choice: Mutex<NodeChoice>,
    leader_moved: Notify,
}

#[derive(Debug, Default)]
struct NodeChoice {
    /// The index of the configured node to try while no leader is known.
    next: usize,
    /// The leader, if known. It is the only node that is remembered besides the configured ones.
    leader: Option<Arc<RemoteNode>>,
    avoided: Option<(Endpoint, Instant)>,
    check: Option<HintCheck>,
}

impl NodeChoice {
    fn has_leader(&self, endpoint: &Endpoint) -> bool {
        self.leader
            .as_ref()
            .is_some_and(|leader| leader.endpoint == *endpoint)
    }

    fn has_other_leader(&self, endpoint: &Endpoint) -> bool {
        self.leader.is_some() && !self.has_leader(endpoint)
    }
}

impl NodePool {
    pub(crate) fn new(endpoints: Vec<Endpoint>, mut options: Options) -> Result<Self, Error> {
        if endpoints.is_empty() {
            return Err(Error::usage(
                "no endpoints were given; name at least one node",
            ));
        }
        let has_tls = options.tls.is_some();
        let with_scheme = |endpoint: Endpoint| endpoint.with_default_scheme(has_tls);
        let endpoints: Vec<_> = endpoints.into_iter().map(with_scheme).collect();
        if has_tls && let Some(plain) = endpoints.iter().find(|endpoint| !endpoint.is_tls()) {
            return Err(Error::usage(format!(
                "{plain} is plaintext, but a CA or a certificate is given: write https://, or \
                 omit them"
            )));
        }
        if !has_tls && endpoints.iter().any(Endpoint::is_tls) {
            options.tls = Some(Tls::new(None, None)?);
        }
        let connector = NodeConnector {
            options,
            has_one_endpoint: endpoints.len() == 1,
            home: Arc::default(),
            resolver: Arc::default(),
            runtime: Handle::current(),
        };
        let node = |endpoint| connector.node(endpoint, AddressSource::Configured);
        Ok(Self {
            configured: endpoints.into_iter().map(node).collect::<Result<_, _>>()?,
            connector,
            route: Arc::default(),
            has_address: AtomicBool::new(false),
            asking: tokio::sync::Mutex::default(),
            runtime: runtime_sentinel(),
        })
    }

    /// Returns a pool with the same cluster, nodes and leader, but with new connections in the
    /// current runtime. A connection works only while the runtime that made it is running.
    pub(crate) fn reconnect(&self) -> Arc<Self> {
        let connector = self.connector.in_this_runtime();
        let again = |known: &Arc<RemoteNode>| {
            connector
                .node(known.endpoint.clone(), known.target.source)
                .ok()
        };
        let choice = lock(&self.route.choice);
        let choice = Mutex::new(NodeChoice {
            next: choice.next,
            leader: choice.leader.as_ref().and_then(again),
            ..NodeChoice::default()
        });
        Arc::new(Self {
            configured: self.configured.iter().filter_map(again).collect(),
            connector,
            route: Arc::new(Route {
                choice,
                leader_moved: Notify::new(),
            }),
            has_address: AtomicBool::new(false),
            asking: tokio::sync::Mutex::default(),
            runtime: runtime_sentinel(),
        })
    }

    /// Returns the configured nodes with new connections, which reach any incarnation of the
    /// client's cluster and never move the client to another one.
    pub(crate) fn for_follower(&self) -> Vec<Arc<RemoteNode>> {
        let connector = self.connector.in_this_runtime();
        let node = |endpoint: &Endpoint| connector.node(endpoint.clone(), AddressSource::Follower);
        self.endpoints().flat_map(node).collect()
    }

    /// The cluster and the incarnation that the client's calls go to, once a node has named them.
    pub(crate) fn home(&self) -> Option<ClusterName> {
        self.connector.home.name()
    }

    /// See [`HomeCluster::return_to`].
    pub(crate) fn return_to(&self, name: ClusterName) {
        self.connector.home.return_to(name);
    }

    pub(crate) fn runtime_has_ended(&self) -> bool {
        self.runtime.is_closed()
    }

    /// Returns the node for the next try: the leader, if it is known.
    pub(crate) fn pick(&self) -> Arc<RemoteNode> {
        let route = lock(&self.route.choice);
        let leader = route.leader.as_ref();
        Arc::clone(leader.unwrap_or(&self.configured[route.next]))
    }

    /// The configured nodes and the leader.
    pub(crate) fn known(&self) -> Vec<Arc<RemoteNode>> {
        let mut known = self.configured.clone();
        if let Some(leader) = &lock(&self.route.choice).leader
            && known.iter().all(|node| node.endpoint != leader.endpoint)
        {
            known.push(Arc::clone(leader));
        }
        known
    }

    /// Records that `node` did not answer, and moves to the next node.
    pub(crate) fn unanswered(&self, node: &RemoteNode) {
        let mut route = lock(&self.route.choice);
        route.avoided = Some((node.endpoint.clone(), Instant::now()));
        self.skip(&mut route, node);
    }

    /// Records that `node` cannot serve now, and moves to the leader it names or to the next node.
    fn unserved(&self, node: &RemoteNode, metadata: &MetadataMap) {
        self.answered(node, metadata);
        // Skip the node after following its hint, because a leader that has lost its quorum still
        // names itself.
        self.skip(&mut lock(&self.route.choice), node);
    }

    /// Classifies a failed try on `node`, and chooses the node for the next one.
    pub(crate) fn failed(&self, node: &RemoteNode, status: &Status) -> TryOutcome {
        let outcome = classify(status);
        match (epoch_proto::reason_of(status), outcome) {
            (_, TryOutcome::Refused | TryOutcome::Failed) => self.answered(node, status.metadata()),
            (Some(_), TryOutcome::NotDone | TryOutcome::Unknown) => {
                self.unserved(node, status.metadata());
            }
            (None, TryOutcome::NotDone | TryOutcome::Unknown) => self.unanswered(node),
        }
        outcome
    }

    /// The configured endpoints.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.configured.iter().map(|node| &node.endpoint)
    }

    /// The configured endpoints, for messages.
    pub(crate) fn authorities(&self) -> String {
        let shown: Vec<_> = self.endpoints().map(Endpoint::authority).collect();
        shown.join(", ")
    }

    /// Skips `node` only if it is still the current choice: another call may have moved on already.
    fn skip(&self, route: &mut NodeChoice, node: &RemoteNode) {
        node.batcher.leave_stream();
        if route.has_leader(&node.endpoint) {
            route.leader = None;
        }
        if self.configured[route.next].endpoint == node.endpoint {
            route.next = (route.next + 1) % self.configured.len();
        }
    }
}

/// A sender that is closed when the current runtime shuts down.
fn runtime_sentinel() -> oneshot::Sender<()> {
    let (sender, receiver) = oneshot::channel();
    // The task runs until the pool drops the sender.
    tokio::spawn(receiver);
    sender
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::status::LEADER_KEY;

    fn pool_of(endpoints: &[&str], options: &Options) -> Result<NodePool, Error> {
        let endpoints = endpoints.iter().map(|text| text.parse().unwrap());
        NodePool::new(endpoints.collect(), options.clone())
    }

    fn pool() -> NodePool {
        pool_of(&["a:1", "b:1", "c:1"], &Options::default()).unwrap()
    }

    fn hint(text: &str) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        metadata.insert(LEADER_KEY, text.parse().unwrap());
        metadata
    }

    fn picked(pool: &NodePool) -> String {
        pool.pick().endpoint.authority().to_owned()
    }

    #[tokio::test(start_paused = true)]
    async fn hints_to_a_dead_leader_are_ignored_for_the_time_of_an_election() {
        let pool = pool();
        let a = pool.pick();
        pool.unanswered(&a);
        pool.answered(&a, &hint("a:1"));
        assert_eq!(picked(&pool), "b:1");
        tokio::time::advance(hint::AVOID_FOR).await;
        pool.answered(&a, &hint("a:1"));
        assert_eq!(picked(&pool), "a:1");
    }

    #[tokio::test]
    async fn each_failure_moves_to_the_next_node_even_if_the_node_names_itself() {
        let pool = pool();
        for next in ["b:1", "c:1", "a:1"] {
            pool.unserved(&pool.pick(), &MetadataMap::new());
            assert_eq!(picked(&pool), next);
        }
        pool.unserved(&pool.pick(), &hint("a:1"));
        assert_eq!(picked(&pool), "b:1");
    }

    #[tokio::test]
    async fn a_pool_needs_an_endpoint() {
        assert!(pool_of(&[], &Options::default()).is_err());
    }

    #[tokio::test]
    async fn with_tls_options_nothing_is_sent_in_plaintext() {
        let options = Options {
            tls: Some(Tls::new(None, None).unwrap()),
            ..Options::default()
        };
        let pool = pool_of(&["a:1"], &options).unwrap();
        assert!(pool.pick().endpoint.is_tls());
        let refused = pool_of(&["http://a:1"], &options).unwrap_err();
        assert!(refused.to_string().contains("https://"), "{refused}");
    }

    #[tokio::test]
    async fn a_token_is_not_sent_in_plaintext_to_another_host() {
        let options = Options {
            token: Some("token".parse().unwrap()),
            ..Options::default()
        };
        assert!(pool_of(&["a:1"], &options).is_err());
        assert!(pool_of(&["https://a:1"], &options).is_ok());
        let pool = pool_of(&["127.0.0.1:1"], &options).unwrap();
        let hinted = pool
            .connector
            .node("a:1".parse().unwrap(), AddressSource::LeaderHint);
        assert!(hinted.is_err(), "a hint does not lead there");
    }

    #[tokio::test]
    async fn long_calls_get_a_new_connection_when_all_are_full_and_idle_ones_are_closed() {
        let node = pool().pick();
        let connections = || lock(&node.long_call_channels).len();
        let calls = 0..=2 * LONG_CALLS_PER_CONNECTION_MAX;
        let mut calls: Vec<_> = calls.map(|_| node.long_call_channel()).collect();
        assert_eq!(connections(), 3);
        // The next call takes the place that became free on the first connection.
        calls.remove(0);
        calls.push(node.long_call_channel());
        assert_eq!(connections(), 3);
        calls.clear();
        let _next = node.long_call_channel();
        assert_eq!(connections(), 1);
    }
}
