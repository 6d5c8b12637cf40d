//! Calls to one peer: whether this node may send them, and whether their answers count.

use std::time::Duration;

use bytes::Bytes;
use epoch_core::NodeId;
use epoch_machine::Leadership;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use epoch_proto::raft::{Envelope, Reply};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;
use tonic::transport::Channel;

use super::append_stream::AppendStream;
use super::liveness::{Liveness, QUIET, SILENCE_AFTER};
use super::network::{PEER_MESSAGE_BYTES_MAX, Peers, Traffic};
use super::rollback_detection::UntrustedPeer;
use super::types::{LogId, ProcessId, TypeConfig, Vote, leadership, without_own_leadership};
use crate::clock;

/// Larger messages use the bulk connection, so that heartbeats never wait behind them.
const QUICK_BYTES_MAX: usize = 64 << 10;
/// A slower answer counts only once a fresh one confirms it. This process may have been paused
/// meanwhile, and the peer may have restarted on a rolled-back disk and finished its quiet second.
pub(super) const ANSWER_COUNTS_FOR: Duration = QUIET.saturating_sub(SILENCE_AFTER);

pub(super) type AppendRequest = AppendEntriesRequest<TypeConfig>;
pub(super) type AppendResponse = AppendEntriesResponse<NodeId>;

/// Why a call to a peer has no usable answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerCallError {
    #[error("this node has given up that leadership")]
    Silent,
    #[error("this node has just started, or its clock has jumped")]
    Quiet,
    #[error("the peer's address does not parse")]
    Address(#[source] tonic::transport::Error),
    #[error("the peer cannot be reached")]
    Status(#[from] Box<Status>),
    #[error("a message does not encode or decode")]
    Codec(#[from] postcard::Error),
    #[error("the snapshot cannot be read")]
    Snapshot(#[from] std::io::Error),
    #[error("the call was cancelled")]
    Cancelled,
    #[error("the answer came too late")]
    Late,
    #[error(transparent)]
    Refused(#[from] UntrustedPeer),
    #[error("this node has lost what it had acknowledged")]
    OwnLoss,
}

impl PeerCallError {
    /// Whether the same call may succeed in a moment.
    pub(super) fn is_passing(&self) -> bool {
        match self {
            Self::Status(status) => status.code() == tonic::Code::Unavailable,
            Self::Refused(why) => matches!(why, UntrustedPeer::Unverified(_)),
            _ => false,
        }
    }
}

/// The log id that a follower's log reaches once it has accepted the append.
pub(crate) fn last_log_id(request: &AppendRequest) -> Option<LogId> {
    let last = request.entries.last().map(|entry| entry.log_id);
    last.or(request.prev_log_id)
}

/// An append without entries: a heartbeat, which also asks whether the peer's log has `last`.
pub(super) fn heartbeat(vote: Vote, last: Option<LogId>) -> AppendRequest {
    AppendEntriesRequest {
        vote,
        prev_log_id: last,
        entries: Vec::new(),
        leader_commit: None,
    }
}

/// Used by openraft's replication and by the extra heartbeats.
#[derive(Debug, Clone)]
pub(super) struct PeerLink {
    pub(super) peers: Peers,
    pub(super) target: NodeId,
    address: String,
    stream: AppendStream,
}

impl PeerLink {
    pub(super) fn new(peers: Peers, target: NodeId, address: String) -> Self {
        Self {
            peers,
            target,
            address,
            stream: AppendStream::default(),
        }
    }

    pub(super) fn liveness(&self) -> &Liveness {
        &self.peers.liveness
    }

    pub(super) fn envelope(&self, body: Bytes) -> Envelope {
        self.peers.identity.envelope(self.target, body)
    }

    pub(super) fn client(
        &self,
        traffic: Traffic,
    ) -> Result<PeerServiceClient<Channel>, PeerCallError> {
        let channel = self.peers.channel(self.target, &self.address, traffic);
        Ok(
            PeerServiceClient::new(channel.map_err(PeerCallError::Address)?)
                .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
                .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX),
        )
    }

    async fn call<A: DeserializeOwned, F: Future<Output = Result<Reply, Status>>>(
        &self,
        request: &impl Serialize,
        call: impl FnOnce(PeerServiceClient<Channel>, Envelope) -> F,
    ) -> Result<(A, ProcessId), PeerCallError> {
        self.check_may_send()?;
        let body = Bytes::from(postcard::to_stdvec(request)?);
        let traffic = if body.len() > QUICK_BYTES_MAX {
            Traffic::Bulk
        } else {
            Traffic::Peer
        };
        let reply = call(self.client(traffic)?, self.envelope(body)).await;
        let reply = reply.map_err(Box::new)?;
        Ok((postcard::from_bytes(&reply.body)?, ProcessId(reply.process)))
    }

    /// Nothing is sent to or by a lost node, nor in the quiet second.
    pub(super) fn check_may_send(&self) -> Result<(), PeerCallError> {
        let liveness = self.liveness();
        let detector = liveness.detector();
        if liveness.quiet_left().is_some() {
            Err(PeerCallError::Quiet)
        } else if detector.is_self_lost() {
            Err(PeerCallError::OwnLoss)
        } else if detector.is_lost(self.target) {
            Err(UntrustedPeer::Lost(self.target).into())
        } else {
            Ok(())
        }
    }

    /// The leadership that `vote` names, if this node may still send under it.
    pub(super) fn leadership_of(&self, vote: &Vote) -> Result<Leadership, PeerCallError> {
        let leadership = leadership(vote.leader_id());
        let may_lead = self.liveness().may_lead(leadership);
        may_lead.then_some(leadership).ok_or(PeerCallError::Silent)
    }

    pub(super) fn received(&self, vote: Vote) -> Vote {
        without_own_leadership(vote, self.peers.identity.me)
    }

    /// Sends an append, however long that takes, and records what the answer says about the peer's
    /// log. A late answer is confirmed with a heartbeat.
    pub(super) async fn append(
        &self,
        request: AppendRequest,
    ) -> Result<AppendResponse, PeerCallError> {
        let _sending = (!request.entries.is_empty()).then(|| self.liveness().sending(self.target));
        let answer = self.append_once(&request).await;
        if request.entries.is_empty() || !matches!(answer, Err(PeerCallError::Late)) {
            return answer;
        }
        let has = async |last| self.append_once(&heartbeat(request.vote, last)).await;
        match has(last_log_id(&request)).await? {
            AppendEntriesResponse::Conflict => {}
            confirmed => return Ok(confirmed),
        }
        // If the peer also lacks the preceding entry, openraft continues its search for the last
        // common one.
        match has(request.prev_log_id).await? {
            AppendEntriesResponse::Conflict => {
                self.liveness().record_progress(self.target);
                Ok(AppendEntriesResponse::Conflict)
            }
            _ => Err(PeerCallError::Late),
        }
    }

    async fn append_once(&self, request: &AppendRequest) -> Result<AppendResponse, PeerCallError> {
        let sent = clock::boot();
        let leadership = self.leadership_of(&request.vote)?;
        let append = |mut client: PeerServiceClient<_>, envelope: Envelope| async move {
            // Heartbeats have many senders, and bulk data has its own connection.
            match request.entries.is_empty() || envelope.body.len() > QUICK_BYTES_MAX {
                true => Ok(Box::pin(client.append(envelope)).await?.into_inner()),
                false => self.stream.send(client, envelope).await,
            }
        };
        let (response, process) = self.call(request, append).await?;
        in_time(sent)?;
        // Before openraft counts it.
        self.remember(request, &response, process)?;
        if let AppendEntriesResponse::HigherVote(vote) = response {
            return Ok(AppendEntriesResponse::HigherVote(self.received(vote)));
        }
        let liveness = self.liveness();
        liveness.acknowledged(leadership, self.target, sent);
        if response.is_success() && !request.entries.is_empty() {
            liveness.record_progress(self.target);
        }
        Ok(response)
    }

    /// Requests the peer's vote, and records a granted one before openraft counts it.
    pub(super) async fn request_vote(
        &self,
        request: &VoteRequest<NodeId>,
    ) -> Result<VoteResponse<NodeId>, PeerCallError> {
        let sent = clock::boot();
        let vote = |mut client: PeerServiceClient<_>, it| async move {
            Ok(client.vote(it).await?.into_inner())
        };
        let (mut response, process): (VoteResponse<NodeId>, _) = self.call(request, vote).await?;
        in_time(sent)?;
        let detector = self.liveness().detector();
        if response.vote_granted {
            detector.record(self.target, process, *response.vote.leader_id(), None)?;
        } else {
            detector.admit(self.target, process)?;
        }
        response.vote = self.received(response.vote);
        Ok(response)
    }

    /// Passes what the answer says about the peer's log to rollback detection.
    fn remember(
        &self,
        request: &AppendRequest,
        response: &AppendResponse,
        process: ProcessId,
    ) -> Result<(), UntrustedPeer> {
        let detector = self.liveness().detector();
        let (peer, vote) = (self.target, *request.vote.leader_id());
        match response {
            AppendEntriesResponse::Success => {
                detector.record(peer, process, vote, last_log_id(request))
            }
            AppendEntriesResponse::PartialSuccess(matched) => {
                detector.record(peer, process, vote, *matched)
            }
            AppendEntriesResponse::Conflict => match request.prev_log_id {
                Some(prev) => detector.record_conflict(peer, process, vote, prev.index),
                None => detector.admit(peer, process),
            },
            AppendEntriesResponse::HigherVote(_) => detector.admit(peer, process),
        }
    }
}

fn in_time(sent: Duration) -> Result<(), PeerCallError> {
    let is_in_time = clock::boot().saturating_sub(sent) < ANSWER_COUNTS_FOR;
    is_in_time.then_some(()).ok_or(PeerCallError::Late)
}
