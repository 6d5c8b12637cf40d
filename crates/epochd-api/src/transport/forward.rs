//! Forwarding a request from a follower to the leader's peer listener.

use std::time::Duration;

use axum::http::HeaderMap;
use epoch_core::{NodeId, Reason};
use epoch_proto::v1;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epochd_consensus::Traffic;
use epochd_consensus::timing::OUTCOME_WITHIN;
use epochd_node::Source;
use tokio::time::sleep;
use tonic::transport::Channel;

use super::call::Unary;
use super::proxies;
use crate::auth::credential::Credential;
use crate::context::Api;
use crate::error::{ApiError, Result};

/// Longer than a proposal may take on the leader, so that the leader's own reply arrives.
const TIMEOUT: Duration = OUTCOME_WITHIN.saturating_add(Duration::from_secs(1));
/// When a call first looks whether its leader has vanished, and how often from then on.
const VANISHED_POLL: (Duration, Duration) = (Duration::from_millis(500), Duration::from_millis(20));

/// The number of the client's connection at the follower. With it, that client has turns of its own.
const CONNECTION_HEADER: &str = "epochd-connection";

/// Whose turn a request from `follower` takes. All clients of an older follower share one.
pub(super) fn source(follower: NodeId, headers: &HeaderMap) -> Source {
    let header = headers.get(CONNECTION_HEADER);
    let id = header.and_then(|value| value.to_str().ok()?.parse().ok());
    Source::Connection {
        via: Some(follower),
        id: id.unwrap_or(0),
    }
}

/// The way to the leader, for one request of one caller.
#[derive(Debug)]
pub(crate) struct RemoteLeader<'a> {
    channel: Channel,
    api: &'a Api,
    leader: NodeId,
    wait: Duration,
    timeout: Duration,
}

/// Returns the leader's reply from the enclosing handler, unless this node is the leader.
macro_rules! forward_unless_leader {
    ($api:expr, $request:expr) => {
        if let Some(leader) = $api.remote_leader(std::time::Duration::ZERO)? {
            return leader.forward($request).await;
        }
    };
}
pub(crate) use forward_unless_leader;

impl Api {
    /// The leader to forward to, or `None` if this node is the serving leader. `wait` is how long
    /// the request may queue there. Such requests use a connection of their own.
    pub(crate) fn remote_leader(&self, wait: Duration) -> Result<Option<RemoteLeader<'_>>> {
        if self.node.serving().is_some() {
            return Ok(None);
        }
        if self.forwarded {
            return Err(ApiError::not_leader());
        }
        // The leader would see no credential at all, and give the wrong reason.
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

impl RemoteLeader<'_> {
    pub(crate) async fn forward<R: Unary>(self, request: R) -> Result<R::Reply> {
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
        // Boxed, like the other rare paths of a handler: its future is copied for every call.
        let reply = Box::pin(self.unless_vanished(R::send(request, self.channel.clone()))).await?;
        Ok(reply.into_inner())
    }

    /// Gives a call up once its leader answers no ping and is no longer followed. The connection
    /// would take longer to fail. Waits are left to that, because there may be thousands.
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
            reply = call => reply.map_err(leader_error),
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

fn leader_error(status: tonic::Status) -> ApiError {
    if status.code() == tonic::Code::Unimplemented && !epoch_proto::is_refusal(&status) {
        let why = "the leader runs an older version, which lacks this call; upgrade every node";
        return ApiError::verbatim(Reason::Unimplemented, why.to_owned());
    }
    ApiError::from_leader(status)
}
