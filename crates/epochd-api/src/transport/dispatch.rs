//! This is the first step of every request, on each listener. It finds out who the caller is, and which
//! handler answers.
//!
//! gRPC calls of the public API and of Raft go straight to their service. Routers and middleware
//! would cost more than most handlers.

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderName, HeaderValue};
use epoch_core::Reason;
use epoch_proto::ClusterName;
use epoch_proto::raft::lease_service_server::LeaseServiceServer;
use epoch_proto::raft::peer_history_service_server::PeerHistoryServiceServer;
use epoch_proto::raft::peer_service_server::{self, PeerServiceServer};
use epoch_proto::raft::vouch_service_server::VouchServiceServer;
use epochd_consensus::{PEER_MESSAGE_BYTES_MAX, PeerServer, Sender};
use epochd_net::connections::{LargeReply, ReplyBody};
use epochd_net::tls::{ClientIdentity, PeerName};
use epochd_node::monitoring::traces;
use epochd_node::{Cosigner, HistoryServer, Node, RenewalServer, Source};
use tonic::body::Body;
use tonic::service::Routes;
use tower::{Service as _, ServiceExt as _};

use super::call::{Request, Response};
use super::deadline::Deadline;
use super::grpc::GrpcMethod;
use super::origin::check_browser;
use super::{forward, proxies, routers};
use crate::auth::credential::Credential;
use crate::context::Api;
use crate::error::ApiError;
use crate::rpcs;

/// The header that gives the leader's client address in every reply.
const LEADER_HEADER: HeaderName = HeaderName::from_static("epochd-leader");
/// The header that names a cluster: the intended one in a request, and the answering one in a
/// reply.
const CLUSTER_HEADER: HeaderName = HeaderName::from_static(epoch_proto::CLUSTER_HEADER);

/// What the client listener serves.
#[derive(Debug, Clone)]
pub struct ClientService {
    node: Arc<Node>,
    cluster: Arc<OwnCluster>,
    router: Router,
}

impl ClientService {
    /// Serves the public API in gRPC and JSON, and the routes in `others`.
    pub fn new(node: &Arc<Node>, others: Routes) -> Self {
        Self {
            node: Arc::clone(node),
            cluster: Arc::new(OwnCluster::of(node)),
            router: routers::client_router(node, others),
        }
    }

    /// Answers a request that has no connection. Fuzz targets use this.
    pub async fn respond(self, request: Request) -> Response {
        self.respond_to(None, request).await
    }

    /// Answers a client's request, and names the leader in the reply.
    pub async fn respond_to(self, client: Option<ClientIdentity>, request: Request) -> Response {
        let Self {
            node,
            cluster,
            router,
        } = self;
        if let Err(refusal) = check_browser(&node, &request).and_then(|()| cluster.check(&request))
        {
            // Send no leader hint, which would inform a foreign page, or direct the client to
            // another node of the wrong cluster.
            return refusal.answer_to(request.headers()).map(Body::new);
        }
        let parent = node.traces.parent(request.headers());
        let grpc = rpcs::grpc_method(request.uri().path());
        let answering = answer_client(&node, client, grpc, router, request);
        let mut response = traces::within(parent, answering).await;
        // gRPC clients learn the cluster's name from a health check, so gRPC replies need not carry
        // it.
        if grpc.is_none()
            && let Ok(name) = HeaderValue::from_str(&cluster.text)
        {
            response.headers_mut().insert(CLUSTER_HEADER, name);
        }
        if let Some((_, addresses)) = node.consensus.leader()
            && let Ok(leader) = HeaderValue::try_from(addresses.client)
        {
            response.headers_mut().insert(LEADER_HEADER, leader);
        }
        response
    }
}

/// The cluster of this node.
#[derive(Debug)]
struct OwnCluster {
    name: ClusterName,
    text: String,
}

impl OwnCluster {
    fn of(node: &Node) -> Self {
        let name = ClusterName {
            cluster: node.bootstrap.cluster_id,
            incarnation: node.bootstrap.incarnation,
        };
        let text = name.to_string();
        Self { name, text }
    }

    /// Refuses a request for another cluster, or for a later restore of this one.
    fn check(&self, request: &Request) -> Result<(), ApiError> {
        let wanted = request.headers().get(CLUSTER_HEADER);
        let Some(wanted) = wanted.filter(|wanted| **wanted != self.text) else {
            return Ok(());
        };
        let Ok(wanted) = wanted.to_str().unwrap_or_default().parse() else {
            let why = "write CLUSTER_ID/INCARNATION, as in this header of an answer";
            return Err(ApiError::field(epoch_proto::CLUSTER_HEADER, why));
        };
        if self.name.continues(wanted) {
            return Ok(());
        }
        let why = format!("this node belongs to {}", self.name.contrast(wanted));
        Err(ApiError::new(Reason::WrongCluster, why))
    }
}

/// What the admin listener serves.
#[derive(Debug, Clone)]
pub struct AdminService {
    node: Arc<Node>,
    router: Router,
}

impl AdminService {
    /// Serves the metrics, and the web page's routes in `page`.
    pub fn new(node: &Arc<Node>, page: Router<Api>) -> Self {
        Self {
            node: Arc::clone(node),
            router: routers::admin_router(node, page),
        }
    }

    /// Answers a request for the metrics or the web page.
    pub async fn respond_to(self, client: ClientIdentity, request: Request) -> Response {
        if let Err(refusal) = check_browser(&self.node, &request) {
            return refusal.answer_to(request.headers()).map(Body::new);
        }
        answer_client(&self.node, Some(client), None, self.router, request).await
    }
}

/// Runs a request with the client's credential, and tracks it until its reply is sent.
async fn answer_client(
    node: &Arc<Node>,
    client: Option<ClientIdentity>,
    grpc: Option<GrpcMethod>,
    router: Router,
    mut request: Request,
) -> Response {
    let uris = client.as_ref().map(|client| &*client.uris);
    let jwt = |text: &str| node.workload_token(text);
    let credential = Credential::of_client(request.headers(), uris.unwrap_or_default(), &jwt);
    let connection = client.map(|client| client.connection);
    let in_flight = connection
        .as_ref()
        .and_then(|connection| connection.begin_request());
    let large_reply = LargeReply::default();
    let mut api = Api {
        node: Arc::clone(node),
        forwarded: false,
        credential,
        source: Source::Connection {
            via: None,
            id: connection.as_ref().map_or(0, |connection| connection.id()),
        },
        connection,
        large_reply: large_reply.clone(),
        keeps_wait_deadline: false,
        is_batched: false,
    };
    if let Some(refusal) = api.missing_key() {
        Box::pin(api.look_for_key(refusal)).await;
    }
    let deadline = Deadline::of_client(&request);
    let call = match grpc {
        Some(method) => method(api, request),
        None => Box::pin(async move {
            request.extensions_mut().insert(api);
            let response = router.oneshot(request).await?;
            Ok::<_, !>(response.map(Body::new))
        }),
    };
    ReplyBody::wrap(in_flight, large_reply, deadline.limit(call).await)
}

/// What the peer listener serves.
#[derive(Debug, Clone)]
pub struct PeerService {
    node: Arc<Node>,
    raft: PeerServiceServer<PeerServer>,
    others: Routes,
}

impl PeerService {
    /// Serves Raft, the public gRPC services for forwarded requests, and the node's services for
    /// its peers.
    pub fn new(node: &Arc<Node>) -> Self {
        let cosigning = VouchServiceServer::new(Cosigner(Arc::clone(node)));
        let renewals = LeaseServiceServer::new(RenewalServer(Arc::clone(node)))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let history = PeerHistoryServiceServer::new(HistoryServer(Arc::clone(node)));
        let others = Routes::new(cosigning)
            .add_service(renewals)
            .add_service(history);
        Self {
            node: Arc::clone(node),
            raft: node.consensus.peer_service(),
            others: others.prepare(),
        }
    }

    /// Answers a request of the node `peer`, unless that node was removed from the cluster.
    pub async fn respond_to(mut self, peer: PeerName, mut request: Request) -> Response {
        if let Err(refusal) = self.node.consensus.check_not_removed(peer.node) {
            return refusal.into_http();
        }
        request.extensions_mut().insert(Sender(peer.node));
        let deadline = Deadline::of(request.headers());
        let parent = self.node.traces.parent(request.headers());
        let call = if service_name(&request) == peer_service_server::SERVICE_NAME {
            self.raft.call(request)
        } else if let Some(method) = rpcs::grpc_method(request.uri().path()) {
            let jwt = |text: &str| self.node.workload_token(text);
            let mut api = Api {
                forwarded: true,
                source: forward::source(peer.node, request.headers()),
                credential: Credential::of_peer(request.headers(), &jwt),
                keeps_wait_deadline: proxies::keeps_wait_deadline(request.headers()),
                ..Api::new(&self.node)
            };
            if let Some(refusal) = api.missing_key() {
                Box::pin(api.look_for_key(refusal)).await;
            }
            method(api, request)
        } else {
            Box::pin(self.others.oneshot(request))
        };
        traces::within(parent, deadline.limit(call)).await
    }
}

/// Returns the service in a gRPC path, `/<service>/<method>`.
fn service_name(request: &Request) -> &str {
    let path = request.uri().path().strip_prefix('/');
    let parts = path.and_then(|path| path.split_once('/'));
    parts.map_or("", |(service, _method)| service)
}
