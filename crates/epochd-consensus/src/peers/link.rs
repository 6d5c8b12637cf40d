//! Sends appends and vote requests to one peer, and filters the answers.
//!
//! Invariant: openraft sees an answer only after rollback detection has recorded it, and it sees an
//! acknowledgement only while the leadership lasts. So the leadership is checked twice, before the send
//! and after the answer. A delayed append may reach a follower that was rolled back and has forgotten
//! the next leader. Counting that answer would let two leaders commit.

use bytes::Bytes;
use epoch_core::NodeId;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use epoch_proto::raft::{Envelope, Reply};
use epochd_machine::Leadership;
use openraft::raft::{AppendEntriesResponse, VoteRequest, VoteResponse};
use tonic::Status;
use tonic::transport::Channel;

use crate::peers::network::{PEER_MESSAGE_BYTES_MAX, Peers, Route, Traffic};
use crate::peers::outdated::OutdatedPeer;
use crate::protocol::Forbidden;
use crate::protocol::rollback::UntrustedPeer;
use crate::shared_protocol::ProtocolNow;
use crate::type_config::{AppendRequest, AppendResponse, last_log_id};
use crate::types::{ProcessId, Vote, leadership, without_own_leadership};
use crate::wire::{self, Wire, WireError};
use crate::{clock, plant};

/// Larger messages use the bulk connection, so that heartbeats never wait behind them.
const SMALL_MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Why a call to a peer has no usable answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerCallError {
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    #[error(transparent)]
    Outdated(#[from] OutdatedPeer),
    #[error("the peer's address does not parse")]
    Address(#[source] tonic::transport::Error),
    #[error("the peer cannot be reached")]
    Status(#[from] Box<Status>),
    #[error("a message does not encode or decode")]
    Codec(#[from] WireError),
    #[error("the snapshot cannot be read")]
    Snapshot(#[from] std::io::Error),
    #[error("the call was cancelled")]
    Cancelled,
}

impl From<UntrustedPeer> for PeerCallError {
    fn from(why: UntrustedPeer) -> Self {
        Self::Forbidden(why.into())
    }
}

impl PeerCallError {
    /// Whether the same call may succeed in a moment.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Status(status) => status.code() == tonic::Code::Unavailable,
            Self::Forbidden(Forbidden::Untrusted(UntrustedPeer::Unverified(_))) => true,
            _ => false,
        }
    }
}

fn client_on(channel: Channel) -> PeerServiceClient<Channel> {
    PeerServiceClient::new(channel)
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
}

/// The sending side of Raft for one peer. openraft's replication and the heartbeats both use it.
#[derive(Debug, Clone)]
pub(crate) struct PeerLink {
    pub(crate) peers: Peers,
    pub(crate) target: NodeId,
    /// The peer's address when this link was created. It may be outdated, because openraft keeps a
    /// link while its peer moves.
    address: String,
}

impl PeerLink {
    pub(crate) fn new(peers: Peers, target: NodeId, address: String) -> Self {
        Self {
            peers,
            target,
            address,
        }
    }

    pub(crate) fn protocol(&self) -> ProtocolNow<'_> {
        self.peers.protocol.now()
    }

    pub(crate) fn envelope(&self, body: Bytes) -> Envelope {
        self.peers.identity.envelope(self.target, body)
    }

    pub(crate) fn client(
        &self,
        traffic: Traffic,
    ) -> Result<PeerServiceClient<Channel>, PeerCallError> {
        Ok(client_on(self.route(traffic)?.channel))
    }

    fn current_address(&self) -> String {
        let directory = self.peers.directory.lock();
        directory.route(self.target, &self.address)
    }

    fn route(&self, traffic: Traffic) -> Result<Route, PeerCallError> {
        let route = self
            .peers
            .route(self.target, &self.current_address(), traffic);
        route.map_err(PeerCallError::Address)
    }

    async fn call<A: Wire, F: Future<Output = Result<Reply, Status>>>(
        &self,
        request: &impl Wire,
        call: impl FnOnce(Route, Envelope) -> F,
    ) -> Result<(A, ProcessId), PeerCallError> {
        self.check_may_send()?;
        let body = wire::encode(request)?;
        let traffic = if body.len() > SMALL_MESSAGE_BYTES_MAX {
            Traffic::Bulk
        } else {
            Traffic::Peer
        };
        let reply = call(self.route(traffic)?, self.envelope(body)).await;
        let reply = reply.map_err(Box::new)?;
        Ok((wire::decode(&reply.body)?, ProcessId(reply.process)))
    }

    /// Checks that Raft messages may be sent to the peer now.
    pub(crate) fn check_may_send(&self) -> Result<(), PeerCallError> {
        self.protocol().check_may_send(self.target)?;
        Ok(self.peers.outdated.check_receiver(self.target)?)
    }

    /// Returns the leadership that `vote` names. Fails if this node may no longer send under that
    /// leadership.
    pub(crate) fn check_may_lead(&self, vote: &Vote) -> Result<Leadership, Forbidden> {
        let leadership = leadership(vote.leader_id());
        let may_lead = self.protocol().may_lead(leadership);
        may_lead.then_some(leadership).ok_or(Forbidden::Silent)
    }

    /// Converts a vote from the peer into a form that is safe to pass to openraft: the result cannot
    /// make openraft resume an earlier leadership of this node.
    pub(crate) fn sanitize_vote(&self, vote: Vote) -> Vote {
        without_own_leadership(vote, self.peers.identity.me)
    }

    /// Sends an append with the current commit index, however long that takes, and records what the
    /// answer says about the peer's log.
    pub(crate) async fn append(
        &self,
        mut request: AppendRequest,
    ) -> Result<AppendResponse, PeerCallError> {
        request.leader_commit = self.peers.log.committed();
        let sent = clock::boot();
        let leadership = self.check_may_lead(&request.vote)?;
        let acknowledged = self
            .protocol()
            .rollback
            .acknowledged(self.target, *request.vote.leader_id());
        let append = |route: Route, envelope: Envelope| async move {
            let mut client = client_on(route.channel);
            // Use a unary call if the message is large, or if it must use another kind of traffic's
            // connection (a detour). The long-lived streams must stay on the heartbeats' connection,
            // and must not be slowed down by large messages.
            if envelope.body.len() > SMALL_MESSAGE_BYTES_MAX || route.is_detour {
                return Ok(Box::pin(client.append(envelope)).await?.into_inner());
            }
            let peer = (self.target, route.address.as_str());
            let open = |all| async move { client.append_stream(all).await };
            self.peers.appends.send(peer, envelope, open).await
        };
        let (response, process) = self.call(&request, append).await?;
        self.record_answer(&request, acknowledged, &response, process)?;
        if let AppendEntriesResponse::HigherVote(vote) = response {
            self.protocol().give_up(leadership);
            return Ok(AppendEntriesResponse::HigherVote(self.sanitize_vote(vote)));
        }
        // Check the leadership again: if it has ended, the peer may have been rolled back and
        // finished its quiet second since, so its answer must not count.
        plant!(SilentLeaderCounts, drop(self.check_may_lead(&request.vote)?) => ());
        self.protocol()
            .on_acknowledged(leadership, self.target, sent);
        if response.is_success() && !request.entries.is_empty() {
            self.peers.progress.record(self.target);
        }
        Ok(response)
    }

    /// Requests the peer's vote, and records a granted one before openraft counts it.
    pub(crate) async fn request_vote(
        &self,
        request: &VoteRequest<NodeId>,
    ) -> Result<VoteResponse<NodeId>, PeerCallError> {
        let sent = clock::boot();
        let vote = |route: Route, envelope| async move {
            Ok(client_on(route.channel).vote(envelope).await?.into_inner())
        };
        let (mut response, process): (VoteResponse<NodeId>, _) = self.call(request, vote).await?;
        let protocol = &mut self.protocol();
        let id = *request.vote.leader_id();
        if response.vote_granted {
            protocol.rollback.record(self.target, process, id, None)?;
            protocol.on_vote(leadership(&id), self.target, sent);
        } else {
            protocol.rollback.admit(self.target, process)?;
        }
        response.vote = self.sanitize_vote(response.vote);
        Ok(response)
    }

    /// Passes what the answer says about the peer's log to rollback detection. `acknowledged` is
    /// how far the peer had acknowledged the log when the request was sent.
    fn record_answer(
        &self,
        request: &AppendRequest,
        acknowledged: Option<u64>,
        response: &AppendResponse,
        process: ProcessId,
    ) -> Result<(), UntrustedPeer> {
        let detector = &mut self.protocol().rollback;
        let peer = self.target;
        let vote = *request.vote.leader_id();
        match response {
            AppendEntriesResponse::Success => {
                detector.record(peer, process, vote, last_log_id(request))
            }
            AppendEntriesResponse::PartialSuccess(matched) => {
                detector.record(peer, process, vote, *matched)
            }
            AppendEntriesResponse::Conflict => match request.prev_log_id {
                Some(prev) => detector.record_conflict(peer, process, acknowledged, prev.index),
                None => detector.admit(peer, process),
            },
            AppendEntriesResponse::HigherVote(_) => detector.admit(peer, process),
        }
    }
}
