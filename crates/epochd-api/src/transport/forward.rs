//! Forwarding a request from a follower to the leader's peer listener.

use std::time::Duration;

use axum::http::HeaderMap;
use epoch_core::{NodeId, Reason};
use epoch_proto::unary::{self, Unary};
use epoch_proto::v1;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epochd_consensus::Traffic;
use epochd_consensus::timing::OUTCOME_WITHIN;
use epochd_node::Source;
use futures::future::BoxFuture;
use prost::bytes::Bytes;
use tokio::time::sleep;
use tonic::transport::Channel;

use super::proxies;
use crate::auth::credential::Credential;
use crate::context::Api;
use crate::error::{ApiError, Result};

/// How long a follower waits for the leader's reply. It is longer than a proposal may take, so that
/// the leader's own time-out error arrives first.
const TIMEOUT: Duration = OUTCOME_WITHIN.saturating_add(Duration::from_secs(1));
/// Two durations: how long a forwarded call waits before it first checks whether the leader has
/// vanished, and the interval between further checks.
const VANISHED_POLL: (Duration, Duration) = (Duration::from_millis(500), Duration::from_millis(20));

/// The header with the id of the client's connection to the follower. The leader's proposer uses it
/// to schedule that client fairly, apart from the follower's other clients.
const CONNECTION_HEADER: &str = "epochd-connection";

/// Identifies the client connection behind a request that `follower` forwarded. If the follower
/// sends no connection id, all of its clients count as one connection.
pub(super) fn source(follower: NodeId, headers: &HeaderMap) -> Source {
    let header = headers.get(CONNECTION_HEADER);
    let id = header.and_then(|value| value.to_str().ok()?.parse().ok());
    Source::Connection {
        via: Some(follower),
        id: id.unwrap_or(0),
    }
}

/// Forwards one request of one caller to the leader.
#[derive(Debug)]
pub(crate) struct RemoteLeader<'a> {
    channel: Channel,
    api: &'a Api,
    leader: NodeId,
    wait: Duration,
    timeout: Duration,
}

/// If this node is not the leader, forwards the request and returns the leader's reply from the
/// enclosing handler.
macro_rules! forward_unless_leader {
    ($api:expr, $request:expr) => {
        if let Some(leader) = $api.remote_leader(std::time::Duration::ZERO)? {
            return leader.forward($request).await;
        }
    };
}
pub(crate) use forward_unless_leader;

impl Api {
    /// Returns the leader to forward to, or `None` if this node is the serving leader. `wait` is how
    /// long the request may queue there. Requests that may queue use a separate connection to the
    /// leader.
    pub(crate) fn remote_leader(&self, wait: Duration) -> Result<Option<RemoteLeader<'_>>> {
        if self.node.serving().is_some() {
            return Ok(None);
        }
        if self.forwarded {
            return Err(ApiError::not_leader());
        }
        // Refuse a malformed credential here. It is not forwarded, so the leader would report a
        // missing one.
        if let Credential::Malformed(why) = self.credential {
            return Err(ApiError::new(Reason::Unauthenticated, why));
        }
        let leader = self.node.consensus.leader();
        let Some((leader, addresses)) = leader.filter(|(leader, _)| *leader != self.node.id) else {
            return Err(self.node.why_no_leader().into());
        };
        let traffic = match wait.is_zero() {
            true => Traffic::Calls,
            false => Traffic::Waits,
        };
        let Ok(channel) = self
            .node
            .consensus
            .channel(leader, &addresses.peer, traffic)
        else {
            let why = "the leader's peer address is invalid";
            return Err(ApiError::new(Reason::NoLeader, why));
        };
        self.prove_connection_if_known();
        Ok(Some(RemoteLeader {
            channel,
            api: self,
            leader,
            wait,
            timeout: self.node.consensus.stretch(TIMEOUT) + wait,
        }))
    }
}

impl<'a> RemoteLeader<'a> {
    /// Sends the request to the leader with the caller's credential. If no reply comes, the outcome
    /// is unknown.
    pub(crate) async fn forward<R: Unary>(self, request: R) -> Result<R::Reply> {
        let reply = self.forward_encoded(R::PATH, request.encode_to_vec());
        // A wait can last for hours, and must not keep its set of scopes for that long.
        drop(request);
        unary::decode(&reply.await?).map_err(ApiError::from_leader)
    }

    /// Forwards an encoded request. The future is boxed, so that it is compiled only once and every
    /// handler's future stays small.
    fn forward_encoded(self, path: &'static str, request: Vec<u8>) -> BoxFuture<'a, Result<Bytes>> {
        let mut request = self.api.credential.forwarded_with(request);
        request.set_timeout(self.timeout);
        if let Some(connection) = &self.api.connection {
            let id = connection.id().into();
            request.metadata_mut().insert(CONNECTION_HEADER, id);
        }
        if self.api.keeps_wait_deadline {
            proxies::keep_wait_deadline(request.metadata_mut());
        }
        self.api.node.traces.propagate(request.metadata_mut());
        Box::pin(async move {
            let call = unary::call(self.channel.clone(), path, request);
            Ok(self.unless_vanished(call).await?.into_inner())
        })
    }

    /// Runs a forwarded call, and gives up once the leader no longer answers pings and this node has
    /// stopped following it. That happens sooner than the connection would fail. Queued acquires skip
    /// this check, because there may be thousands of them; they end when the connection fails.
    async fn unless_vanished<T>(&self, call: impl Future<Output = tonic::Result<T>>) -> Result<T> {
        let consensus = &self.api.node.consensus;
        let vanished = async {
            sleep(VANISHED_POLL.0).await;
            while consensus.is_reachable(self.leader)
                || consensus.leader().is_some_and(|(id, _)| id == self.leader)
            {
                sleep(VANISHED_POLL.1).await;
            }
        };
        tokio::select! {
            biased;
            reply = call => reply.map_err(ApiError::from_leader),
            () = vanished, if self.wait.is_zero() => Err(ApiError::no_reply()),
        }
    }

    /// Forwards keepalives as one stream. Returns one reply for each, in the same order.
    pub(crate) async fn forward_keepalives(
        self,
        requests: impl ExactSizeIterator<Item = v1::KeepAliveRequest> + Send + 'static,
    ) -> Vec<Result<v1::KeepAliveResponse>> {
        let count = requests.len();
        let mut replies = Vec::with_capacity(count);
        let exchange = async {
            let request = self
                .api
                .credential
                .forwarded_with(tokio_stream::iter(requests));
            let mut client = SessionServiceClient::new(self.channel.clone());
            let mut stream = client.keep_alive(request).await?.into_inner();
            while replies.len() < count
                && let Some(reply) = stream.message().await?
            {
                replies.push(match reply.reason.as_deref().map(Reason::parse) {
                    None => Ok(reply),
                    Some(reason) => Err(ApiError::verbatim(
                        reason.unwrap_or(Reason::Internal),
                        reply.message.unwrap_or_default(),
                    )),
                });
            }
            Ok(())
        };
        let error = match tokio::time::timeout(self.timeout, self.unless_vanished(exchange)).await {
            Ok(Err(error)) => error,
            Ok(Ok(())) | Err(_) => ApiError::no_reply(),
        };
        replies.resize_with(count, || Err(error.clone()));
        replies
    }
}
