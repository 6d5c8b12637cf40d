//! openraft's network interface, on top of [`PeerLink`].

use std::time::Duration;

use epoch_core::{NodeId, error_chain};
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::storage::Snapshot;
use openraft::{OptionalSend, RaftNetwork, RaftNetworkFactory};
use tokio_util::task::AbortOnDropHandle;

use super::network::Peers;
use super::peer_link::{AppendRequest, AppendResponse, PeerCallError, PeerLink, last_log_id};
use super::types::{LogId, TypeConfig, Vote};
use crate::addresses::Addresses;

/// How long a new commit index waits for the next entries, which carry it anyway.
const NOTICE_AFTER: Duration = Duration::from_millis(3);
/// The pause before a request for a vote is repeated.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, node: &Addresses) -> PeerClient {
        PeerClient {
            link: PeerLink::new(self.clone(), target, node.peer.clone()),
            pending: None,
            accepted: None,
            notice: None,
            failing: None,
        }
    }
}

/// openraft's client for one peer.
#[derive(Debug)]
pub(crate) struct PeerClient {
    link: PeerLink,
    pending: Option<PendingAppend>,
    /// The vote and the last log id of the previous append, if it had entries and was accepted.
    accepted: Option<(Vote, Option<LogId>)>,
    /// A heartbeat that is held back. The next append replaces it.
    notice: Option<AbortOnDropHandle<()>>,
    /// Why the last snapshot was not sent, so that it is logged once.
    failing: Option<String>,
}

/// An append with entries that is in flight.
///
/// openraft abandons an append after one heartbeat interval, and sends the same entries again. On a
/// slow network none would ever arrive. So the append continues in a task, and the repeated call
/// waits for that.
#[derive(Debug)]
struct PendingAppend {
    vote: Vote,
    prev: Option<LogId>,
    last: Option<LogId>,
    answer: AbortOnDropHandle<Result<AppendResponse, PeerCallError>>,
}

impl PendingAppend {
    fn begin(link: PeerLink, request: AppendRequest) -> Self {
        Self {
            vote: request.vote,
            prev: request.prev_log_id,
            last: last_log_id(&request),
            answer: AbortOnDropHandle::new(tokio::spawn(async move { link.append(request).await })),
        }
    }
}

impl PeerClient {
    /// openraft follows each append with an empty one, to announce the commit. Under load that
    /// would double the calls, and make the next entries wait. So the first empty append after
    /// accepted entries is held back, and answered with what the peer has just said.
    ///
    /// That answer confirms no leadership: [`PeerLink`] records only real acknowledgements, and
    /// openraft makes a new client for each leadership check.
    async fn append(&mut self, request: AppendRequest) -> Result<AppendResponse, PeerCallError> {
        self.notice = None;
        let (accepted, sent) = (self.accepted.take(), (request.vote, last_log_id(&request)));
        if !request.entries.is_empty() {
            let answer = self.append_or_resume(request).await?;
            self.accepted = answer.is_success().then_some(sent);
            return Ok(answer);
        }
        if accepted != Some(sent) {
            return self.link.append(request).await;
        }
        let link = self.link.clone();
        self.notice = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(NOTICE_AFTER).await;
            // If it fails, the next heartbeat has the same commit index.
            drop(link.append(request).await);
        })));
        Ok(AppendEntriesResponse::Success)
    }

    /// Sends an append with entries, or waits for the pending one that it repeats. If this future
    /// is dropped, the append continues.
    async fn append_or_resume(
        &mut self,
        request: AppendRequest,
    ) -> Result<AppendResponse, PeerCallError> {
        let wanted = last_log_id(&request);
        let same =
            |one: &PendingAppend| one.vote == request.vote && one.prev == request.prev_log_id;
        self.pending = self.pending.take().filter(same);
        let link = &self.link;
        let begin = || PendingAppend::begin(link.clone(), request);
        let pending = self.pending.get_or_insert_with(begin);
        let sent = pending.last;
        let answer = (&mut pending.answer).await;
        self.pending = None;
        match answer.unwrap_or(Err(PeerCallError::Cancelled))? {
            AppendEntriesResponse::Success if sent < wanted => {
                Ok(AppendEntriesResponse::PartialSuccess(sent))
            }
            answer => Ok(answer),
        }
    }

    /// Handles a failure to send a snapshot. openraft retries forever, so each cause is logged
    /// once.
    fn not_sent(&mut self, error: PeerCallError) -> StreamingError<TypeConfig, Fatal<NodeId>> {
        let (peers, peer, why) = (&self.link.peers, self.link.target, error_chain(&error));
        peers.liveness.record_send_error(peer, why.clone());
        let code = match &error {
            PeerCallError::Status(status) => Some(status.code()),
            _ => None,
        };
        if matches!(error, PeerCallError::Snapshot(_)) || code == Some(tonic::Code::DataLoss) {
            peers.snapshots.want_another();
        }
        // Failed pings already report an unreachable peer.
        if code != Some(tonic::Code::Unavailable) && self.failing.as_ref() != Some(&why) {
            let node = peers.identity.me;
            tracing::warn!(node, peer, why, "a snapshot was not sent: retrying");
            self.failing = Some(why);
        }
        StreamingError::Unreachable(Unreachable::new(&error))
    }
}

type RpcResult<T> = Result<T, RPCError<NodeId, Addresses, RaftError<NodeId>>>;

fn rpc_error(error: PeerCallError) -> RPCError<NodeId, Addresses, RaftError<NodeId>> {
    match error {
        PeerCallError::Codec(_) | PeerCallError::Snapshot(_) | PeerCallError::Cancelled => {
            RPCError::Network(NetworkError::new(&error))
        }
        // openraft retries a network error at once: thousands of times a second if the peer is down.
        _ => RPCError::Unreachable(Unreachable::new(&error)),
    }
}

impl RaftNetwork<TypeConfig> for PeerClient {
    async fn append_entries(
        &mut self,
        request: AppendRequest,
        _option: RPCOption,
    ) -> RpcResult<AppendResponse> {
        self.append(request).await.map_err(|error| {
            let why = error_chain(&error);
            self.link
                .liveness()
                .record_send_error(self.link.target, why);
            rpc_error(error)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<NodeId>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<NodeId>> {
        // After a restart, the two nodes verify each other's processes a ping apart. That must not
        // cost an election time-out. openraft drops this call after the shortest one.
        loop {
            match self.link.request_vote(&request).await {
                Err(error) if error.is_passing() => tokio::time::sleep(ASK_AGAIN_AFTER).await,
                answer => return answer.map_err(rpc_error),
            }
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<NodeId>, StreamingError<TypeConfig, Fatal<NodeId>>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.link.send_snapshot(vote, snapshot) => match sent {
                Ok(response) => {
                    self.failing = None;
                    Ok(response)
                }
                Err(error) => Err(self.not_sent(error)),
            },
        }
    }

    fn backoff(&self) -> Backoff {
        const BACKOFF: Duration = Duration::from_millis(60);
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}
