//! Tests of the client against scripted nodes, by subject, and their shared fixtures.
//!
//! These tests connect in memory and run under tokio's paused clock, so they never really wait, and
//! do not depend on the machine's speed. The exceptions are the tests in `threads`, and two in
//! `calls`.

mod acquire;
mod attempts;
mod calls;
mod clusters;
mod fake_node;
mod follow;
mod gateway;
mod grants;
mod hold;
mod lease;
mod proxies;
mod reconcile;
mod requeue;
mod sessions;
mod sets;
mod steps;
mod threads;
mod trust;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::fake_node::FakeNode;
use self::fake_node::FakeReply::{self, Late, Proxy, Refuse, RefuseLate, Serve, Silence};
use crate::v1::{
    AcquireRequest, CertifyRequest, CloseRequest, GetSessionRequest, KeepAliveRequest, OpenRequest,
    PutRecordRequest, ReleaseRequest,
};
use crate::*;

const TTL: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);

fn scope(name: &str) -> Scope {
    name.parse().unwrap()
}

fn holder() -> Holder {
    "agent".parse().unwrap()
}

fn cluster_name(cluster: u8, incarnation: u8) -> epoch_proto::ClusterName {
    let id = |last: u8| format!("018f4d1c-0000-7000-8000-0000000000{last:02x}");
    let name = format!("{}/{}", id(cluster), id(incarnation));
    name.parse().unwrap()
}

/// Builds an unsigned certificate with this lifetime.
fn certificate_for(lifetime: Duration, name: &str) -> String {
    let claims = format!(
        r#"{{"iat":0,"exp":{},"name":"{name}"}}"#,
        lifetime.as_secs()
    );
    format!("header.{}.signature", URL_SAFE_NO_PAD.encode(claims))
}

fn session_grant(scope: &str, epoch: u64) -> v1::SessionGrant {
    v1::SessionGrant {
        scope: scope.to_owned(),
        epoch,
        position: Some(v1::Position::default()),
        ..v1::SessionGrant::default()
    }
}

/// A lease clock that shows the tokio runtime's time plus the time spent in a simulated suspend.
#[derive(Debug, Clone, Default)]
struct SuspendableClock(Arc<AtomicU64>);

impl SuspendableClock {
    /// Simulates a suspend of the machine: the lease clock advances by `time`, but timers do not.
    fn suspend(&self, time: Duration) {
        let ms = u64::try_from(time.as_millis()).unwrap();
        self.0.fetch_add(ms, Ordering::Relaxed);
    }

    fn options(&self) -> Options {
        let began = Instant::now();
        let suspended = Arc::clone(&self.0);
        let clock = Clock::given(move || {
            let awake = u64::try_from(began.elapsed().as_millis()).unwrap();
            // Do not start at zero: a real machine has been up for a while.
            1_000_000 + awake + suspended.load(Ordering::Relaxed)
        });
        Options {
            clock,
            ..Options::default()
        }
    }
}

fn nodes<const N: usize>() -> [FakeNode; N] {
    std::array::from_fn(|_| FakeNode::start())
}

/// A client that reaches these nodes in memory.
fn client(nodes: &[&FakeNode]) -> Client {
    client_with(nodes, SuspendableClock::default().options())
}

fn client_with(nodes: &[&FakeNode], options: Options) -> Client {
    client_among(nodes, nodes, options)
}

/// A client whose endpoints are `nodes`. It can also reach the other nodes in `network`.
fn client_among(nodes: &[&FakeNode], network: &[&FakeNode], mut options: Options) -> Client {
    let fakes: Vec<FakeNode> = network.iter().copied().cloned().collect();
    options.connector = Some(Connector::new(move |uri| {
        let at = uri.authority().unwrap().as_str();
        let node = fakes.iter().find(|node| node.endpoint.authority() == at);
        node.unwrap().clone().connect()
    }));
    Client::connect(nodes.iter().map(|node| node.endpoint.clone()), options).unwrap()
}

async fn open(client: &Client) -> Session {
    client.open_session(&holder(), TTL).await.unwrap()
}

async fn open_many(client: &Client, count: usize, ttl: Duration) -> Vec<Session> {
    let open = |client: Client| async move { client.open_session(&holder(), ttl).await.unwrap() };
    let opening: JoinSet<_> = vec![client.clone(); count].into_iter().map(open).collect();
    opening.join_all().await
}

async fn node_and_session() -> (FakeNode, Session) {
    let node = FakeNode::start();
    let session = open(&client(&[&node])).await;
    (node, session)
}

/// Starts a node and opens a session that holds the scope `s` at epoch 42.
async fn node_and_grant() -> (FakeNode, Session, Grant) {
    let (node, session) = node_and_session().await;
    let grant = session.acquire(&scope("s")).await.unwrap();
    (node, session, grant)
}

/// Lets enough paused time pass for several keepalives and all background work.
async fn settle() {
    sleep(TTL * 2).await;
}

/// Checks `condition` once a second, for up to an hour of paused time.
async fn until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + SECOND * 3_600;
    while !condition() {
        assert!(Instant::now() < deadline, "the condition never held");
        sleep(SECOND).await;
    }
}

#[track_caller]
fn kind<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorKind {
    result.unwrap_err().kind()
}
