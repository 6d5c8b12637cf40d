//! A gRPC server that records each request and replies as a test has scripted.

mod services;

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll};

use epoch_core::GrantsDigest;
use epoch_proto::{CLUSTER_HEADER, ClusterName};
use tokio::io::DuplexStream;
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tokio_util::sync::CancellationToken;
use tonic::codegen::http::{self, HeaderMap};
use tonic::transport::server::{Router, Server};
use tonic::{Code, Request, Response, Status, Streaming};

use super::*;
use crate::transport::status::LEADER_KEY;
use crate::v1::batch_service_server::BatchServiceServer;
use crate::v1::cluster_service_server::ClusterServiceServer;
use crate::v1::epoch_service_server::EpochServiceServer;
use crate::v1::quorum_service_server::QuorumServiceServer;
use crate::v1::record_service_server::RecordServiceServer;
use crate::v1::session_service_server::SessionServiceServer;
use crate::v1::step_service_server::StepServiceServer;
use crate::v1::task_service_server::TaskServiceServer;
use crate::v1::trust_service_server::TrustServiceServer;

/// The most streams on one connection. Load balancers commonly allow this many.
pub(super) const STREAMS_MAX: u32 = 100;
/// Listings and bundle chains are paged at this size, whatever limit is requested.
const PAGE_ROWS: usize = 2;
const INCARNATION: &str = "01890a5d-ac96-774b-bcce-b302099a8057";

#[derive(Debug, Clone, Copy)]
pub(super) enum FakeReply {
    Serve,
    Refuse(Reason),
    /// The answer is lost.
    Silence,
    /// The answer is this many milliseconds late.
    Late(u64),
    /// A refusal, this many milliseconds late.
    RefuseLate(Reason, u64),
    /// A proxy answers in the node's place.
    Proxy(Code),
}

/// What a node sends in a watch. After the last step it is silent.
#[derive(Debug, Clone, Copy)]
pub(super) enum WatchStep {
    /// The node sends an answer. The fields are the cursors of its events, and the cursor of the
    /// answer itself.
    Events(&'static [&'static str], &'static str),
    /// The node sends an answer with events of these kinds and epochs. An event's cursor is its
    /// place in the answer, at the given log index.
    Changes(u64, &'static [(&'static str, u64)]),
    Fail(Reason),
    End,
}

type TimedRequest = (Instant, Box<dyn Any + Send>);

/// A node's state, which tests change.
#[derive(Debug, Default)]
pub(super) struct NodeScript {
    /// The scripted replies by request type: one reply for each call, and the last for all later
    /// calls.
    replies: BTreeMap<TypeId, Vec<FakeReply>>,
    requests: BTreeMap<TypeId, Vec<TimedRequest>>,
    /// Overrides the replies to the keepalives of these sessions.
    pub(super) keepalives_of: BTreeMap<String, Vec<FakeReply>>,
    pub(super) leader: Option<Endpoint>,
    /// Whether connections in memory are refused.
    pub(super) down: bool,
    /// Whether requests to connect get no answer.
    pub(super) drops_packets: bool,
    /// If true, a stream of batched calls gets no answer. If false, the stream is refused, as by
    /// a proxy that does not route it.
    pub(super) swallows_batches: bool,
    /// The cluster that the node's health check names.
    pub(super) cluster: Option<ClusterName>,
    /// The status of a health check's answer, if it is not `Unimplemented`.
    pub(super) health_code: Option<Code>,
    /// The headers of each health check.
    pub(super) health_checks: Vec<HeaderMap>,
    /// Closes the open connections.
    hang_up: CancellationToken,
    pub(super) connects: usize,
    /// Whether the answer to an Open call omits the task and attempt.
    pub(super) ignores_attempts: bool,
    /// Whether the node grants the acquire that an Open call includes.
    pub(super) grants_at_open: bool,
    /// The highest attempt of every task.
    pub(super) attempt: u64,
    /// Whether answers have nginx's `server` header.
    pub(super) behind_nginx: bool,
    /// How many requests each keepalive stream has had.
    pub(super) stream_requests: Vec<usize>,
    /// The keepalive stream that last asked for notices.
    notified: Option<mpsc::WeakUnboundedSender<Result<v1::KeepAliveResponse, Status>>>,
    /// The epoch and the certificate of the next grant.
    pub(super) epoch: u64,
    pub(super) certificate: String,
    /// The epoch to report for a cancelled wait that had already been granted its scope.
    pub(super) cancelled_epoch: Option<u64>,
    /// The scope of that grant, if the wait was for a set.
    pub(super) cancelled_scope: Option<String>,
    /// One more detail of each refusal.
    pub(super) detail: Option<(&'static str, &'static str)>,
    /// What every session holds, and waits for.
    pub(super) grants: Vec<v1::SessionGrant>,
    pub(super) waits: Vec<v1::SessionWait>,
    /// Whether the digests in keepalives are compared with `grants`.
    pub(super) compares: bool,
    pub(super) always_differs: bool,
    /// If set, a listing waits for a permit after it has been read.
    pub(super) listing_gate: Option<Arc<Semaphore>>,
    /// Whether the node refuses a keepalive as stalled if its progress mark equals `served_mark`.
    pub(super) wants_progress: bool,
    pub(super) served_mark: Option<u64>,
    /// The steps for each successive watch. Further watches are silent.
    pub(super) watches: Vec<Vec<WatchStep>>,
    /// Trust bundles with their sequence numbers.
    pub(super) bundles: Vec<(u64, String)>,
    pub(super) statements: Vec<String>,
    /// The key that proves a quorum under the newest of `bundles`.
    pub(super) prover: Option<epoch_core::SigningKey>,
    /// If set, the node signs this in place of the caller's challenge.
    pub(super) replayed_challenge: Option<String>,
}

#[derive(Debug, Clone)]
pub(super) struct FakeNode {
    pub(super) endpoint: Endpoint,
    script: Arc<Mutex<NodeScript>>,
    called: Arc<Notify>,
    connections: mpsc::UnboundedSender<io::Result<DuplexStream>>,
}

/// A health service whose answers carry only the names of the cluster and of the leader.
#[derive(Debug, Clone)]
struct FakeHealth(FakeNode);

impl tonic::server::NamedService for FakeHealth {
    const NAME: &str = "grpc.health.v1.Health";
}

impl<B> tonic::codegen::Service<http::Request<B>> for FakeHealth {
    type Response = http::Response<tonic::body::Body>;
    type Error = !;
    type Future = std::future::Ready<Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        self.0
            .script()
            .health_checks
            .push(request.headers().clone());
        let code = self.0.script().health_code.unwrap_or(Code::Unimplemented);
        let mut answer = Status::new(code, "");
        if let Some(cluster) = self.0.script().cluster {
            let name = cluster.to_string().parse().unwrap();
            answer.metadata_mut().insert(CLUSTER_HEADER, name);
        }
        if let Some(leader) = &self.0.script().leader {
            let name = leader.authority().parse().unwrap();
            answer.metadata_mut().insert(LEADER_KEY, name);
        }
        std::future::ready(Ok(answer.into_http()))
    }
}

impl FakeNode {
    /// Starts an in-memory node, which serves every call until its script says otherwise.
    pub(super) fn start() -> Self {
        static NUMBER: AtomicU64 = AtomicU64::new(1);
        let name = format!("node-{}.invalid:1", NUMBER.fetch_add(1, Ordering::Relaxed));
        let (connections, incoming) = mpsc::unbounded_channel();
        let node = Self {
            endpoint: name.parse().unwrap(),
            script: Arc::default(),
            called: Arc::default(),
            connections,
        };
        node.script().epoch = 42;
        node.script().cluster = Some(cluster_name(10, 1));
        let incoming = UnboundedReceiverStream::new(incoming);
        tokio::spawn(node.router().serve_with_incoming(incoming));
        node
    }

    pub(super) async fn start_on_tcp() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut node = Self::start();
        node.endpoint = listener.local_addr().unwrap().to_string().parse().unwrap();
        let incoming = TcpListenerStream::new(listener);
        tokio::spawn(node.router().serve_with_incoming(incoming));
        node
    }

    fn router(&self) -> Router {
        Server::builder()
            .max_concurrent_streams(STREAMS_MAX)
            .add_service(SessionServiceServer::new(self.clone()))
            .add_service(EpochServiceServer::new(self.clone()))
            .add_service(RecordServiceServer::new(self.clone()))
            .add_service(ClusterServiceServer::new(self.clone()))
            .add_service(TrustServiceServer::new(self.clone()))
            .add_service(QuorumServiceServer::new(self.clone()))
            .add_service(BatchServiceServer::new(self.clone()))
            .add_service(StepServiceServer::new(self.clone()))
            .add_service(TaskServiceServer::new(self.clone()))
            .add_service(FakeHealth(self.clone()))
    }

    pub(super) async fn connect(self) -> io::Result<DuplexStream> {
        self.script().connects += 1;
        if self.script().drops_packets {
            return std::future::pending().await;
        }
        let (ours, mut near) = tokio::io::duplex(64 * 1024);
        let (mut far, theirs) = tokio::io::duplex(64 * 1024);
        if self.script().down || self.connections.send(Ok(theirs)).is_err() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let hang_up = self.script().hang_up.clone();
        let relay = async move { tokio::io::copy_bidirectional(&mut near, &mut far).await };
        tokio::spawn(hang_up.run_until_cancelled_owned(relay));
        Ok(ours)
    }

    /// Closes its connections in memory, as a restart does.
    pub(super) async fn hang_up(&self) {
        std::mem::take(&mut self.script().hang_up).cancel();
        sleep(Duration::from_millis(1)).await;
    }

    /// Sends the notice that a grant was revoked, and waits until all tasks are idle.
    pub(super) async fn notify_loss(&self, session_id: &str, scope: &str, epoch: u64) {
        let lost = v1::LostGrant {
            scope: scope.to_owned(),
            epoch,
            kind: "revoked".to_owned(),
        };
        let notice = v1::KeepAliveResponse {
            session_id: session_id.to_owned(),
            lost: vec![lost],
            ..v1::KeepAliveResponse::default()
        };
        let stream = self.script().notified.clone().unwrap();
        stream.upgrade().unwrap().send(Ok(notice)).unwrap();
        sleep(Duration::from_millis(1)).await;
    }

    pub(super) fn script(&self) -> MutexGuard<'_, NodeScript> {
        self.script.lock().unwrap()
    }

    /// Scripts the replies to requests of type `R`. The last one repeats.
    pub(super) fn reply<R: Any>(&self, replies: &[FakeReply]) {
        self.script()
            .replies
            .insert(TypeId::of::<R>(), replies.to_vec());
    }

    /// Returns the requests of type `R` so far, with their arrival times.
    pub(super) fn timed<R: Any + Clone>(&self) -> Vec<(Instant, R)> {
        let script = self.script();
        let requests = script
            .requests
            .get(&TypeId::of::<R>())
            .into_iter()
            .flatten();
        let typed = |request: &dyn Any| request.downcast_ref::<R>().unwrap().clone();
        requests
            .map(|(at, request)| (*at, typed(request.as_ref())))
            .collect()
    }

    pub(super) fn requests<R: Any + Clone>(&self) -> Vec<R> {
        self.each(|request: R| request)
    }

    /// One field of each request of type `R`.
    pub(super) fn each<R: Any + Clone, T>(&self, field: impl Fn(R) -> T) -> Vec<T> {
        let requests = self.timed().into_iter();
        requests.map(|(_, request)| field(request)).collect()
    }

    pub(super) fn count<R: Any>(&self) -> usize {
        self.script()
            .requests
            .get(&TypeId::of::<R>())
            .map_or(0, Vec::len)
    }

    /// Waits until `count` requests of type `R` have arrived, and then until all tasks are idle.
    pub(super) async fn received<R: Any>(&self, count: usize) {
        while self.count::<R>() < count {
            let called = timeout(SECOND * 3_600, self.called.notified());
            called.await.expect("the request never came");
        }
        sleep(Duration::from_millis(1)).await;
    }

    /// Records a request, and takes its scripted reply.
    fn record<R: Any + Send>(&self, request: R) -> FakeReply {
        let mut script = self.script();
        let id = TypeId::of::<R>();
        let entry = script.requests.entry(id).or_default();
        entry.push((Instant::now(), Box::new(request)));
        self.called.notify_waiters();
        script.replies.get_mut(&id).map_or(Serve, next_reply)
    }

    fn respond<T>(&self, message: T) -> Response<T> {
        let mut response = Response::new(message);
        if self.script().behind_nginx {
            let name = "nginx".parse().unwrap();
            response.metadata_mut().insert("server", name);
        }
        if let Some(leader) = &self.script().leader {
            let leader = leader.authority().parse().unwrap();
            response.metadata_mut().insert(LEADER_KEY, leader);
        }
        response
    }

    fn refusal(&self, reason: Reason) -> Status {
        let mut details = vec![("attempt".to_owned(), self.script().attempt.to_string())];
        details.extend(
            self.script()
                .detail
                .map(|(name, value)| (name.into(), value.into())),
        );
        let mut status = epoch_proto::refusal(reason, "refused by the test", &details);
        *status.metadata_mut() = self.respond(()).metadata().clone();
        status
    }

    async fn unary<R: Any + Send + Clone, T>(
        &self,
        request: R,
        answer: fn(&NodeScript, R) -> T,
    ) -> Result<Response<T>, Status> {
        let reply = self.record(request.clone());
        let answer = answer(&self.script(), request);
        let gate = self.script().listing_gate.clone();
        if let Some(gate) = gate.filter(|_| TypeId::of::<R>() == TypeId::of::<GetSessionRequest>())
        {
            gate.acquire().await.unwrap().forget();
        }
        match reply {
            Serve => {}
            Refuse(reason) => return Err(self.refusal(reason)),
            Silence => std::future::pending().await,
            Late(ms) => sleep(Duration::from_millis(ms)).await,
            RefuseLate(reason, ms) => {
                sleep(Duration::from_millis(ms)).await;
                return Err(self.refusal(reason));
            }
            Proxy(code) => return Err(Status::new(code, "a proxy's answer")),
        }
        Ok(self.respond(answer))
    }

    /// Returns the answer to a keepalive and its delay in milliseconds, or `None` if the answer is
    /// to be lost.
    fn keepalive(&self, request: KeepAliveRequest) -> Option<(v1::KeepAliveResponse, u64)> {
        let reply = self.record(request.clone());
        let mut script = self.script();
        let own = script.keepalives_of.get_mut(&request.session_id);
        let (mut reason, late_ms) = match own.map_or(reply, next_reply) {
            Serve => (None, 0),
            Late(ms) => (None, ms),
            Refuse(reason) => (Some(reason), 0),
            Silence | Proxy(_) | RefuseLate(..) => return None,
        };
        if script.wants_progress && request.progress == script.served_mark {
            reason = Some(Reason::SessionStalled);
        } else if reason.is_none() {
            script.served_mark = request.progress;
        }
        let digest = script
            .grants
            .iter()
            .fold(GrantsDigest::default(), |digest, grant| {
                digest.with(&grant.scope, Epoch::new(grant.epoch).unwrap())
            });
        let differs = request
            .grants
            .is_some_and(|theirs| theirs != digest.to_string());
        let answer = v1::KeepAliveResponse {
            session_id: request.session_id,
            ttl: Some(epoch_proto::duration::from_ms(epoch_os::clock::ms(TTL))),
            reason: reason.map(|reason| reason.to_string()),
            grants_differ: (script.compares && differs) || script.always_differs,
            ..v1::KeepAliveResponse::default()
        };
        Some((answer, late_ms))
    }

    async fn serve_keepalives(
        self,
        mut requests: Streaming<KeepAliveRequest>,
        answers: AnswerSender<v1::KeepAliveResponse>,
    ) {
        let stream = self.script().stream_requests.len();
        self.script().stream_requests.push(0);
        while let Ok(Some(request)) = requests.message().await {
            self.script().stream_requests[stream] += 1;
            if request.notify {
                self.script().notified = Some(answers.downgrade());
            }
            if let Some((answer, late_ms)) = self.keepalive(request) {
                let answers = answers.clone();
                tokio::spawn(async move {
                    if late_ms > 0 {
                        sleep(Duration::from_millis(late_ms)).await;
                    }
                    drop(answers.send(Ok(answer)));
                });
            }
        }
    }

    async fn serve_watch(
        self,
        request: v1::WatchRequest,
        answers: AnswerSender<v1::WatchResponse>,
    ) {
        self.record(request);
        let steps = self.script().watches.extract_if(.., |_| true).next();
        let event = |cursor: &&str| v1::Event {
            kind: "granted".to_owned(),
            scope: "a".to_owned(),
            epoch: 42,
            cursor: (*cursor).to_owned(),
            ..v1::Event::default()
        };
        for step in steps.unwrap_or_default() {
            drop(answers.send(match step {
                WatchStep::Events(events, cursor) => Ok(v1::WatchResponse {
                    events: events.iter().map(event).collect(),
                    cursor: cursor.to_owned(),
                }),
                WatchStep::Changes(index, changes) => Ok(changes_at(index, changes)),
                WatchStep::Fail(reason) => Err(self.refusal(reason)),
                WatchStep::End => return,
            }));
            // tonic drops the messages that it has buffered when an error follows at once.
            sleep(Duration::from_millis(1)).await;
        }
        answers.closed().await;
    }
}

fn changes_at(index: u64, changes: &[(&str, u64)]) -> v1::WatchResponse {
    let event = |(&(kind, epoch), offset): (&(&str, u64), u32)| v1::Event {
        kind: kind.to_owned(),
        scope: "a".to_owned(),
        epoch,
        holder: Some(holder().to_string()),
        session: Some("A".repeat(43)),
        metadata: Some(format!("host-{epoch}")),
        granted_ms: Some(epoch),
        cursor: format!("{index}.{offset}"),
        ..v1::Event::default()
    };
    v1::WatchResponse {
        events: changes.iter().zip(1..).map(event).collect(),
        cursor: format!("{index}.{}", changes.len()),
    }
}

fn next_reply(replies: &mut Vec<FakeReply>) -> FakeReply {
    match replies[..] {
        [last] => last,
        _ => replies.remove(0),
    }
}

type AnswerSender<T> = mpsc::UnboundedSender<Result<T, Status>>;
