//! Serves the calls that peers make on this node.
//!
//! Invariant: a Raft message reaches openraft only after two checks. `check_may_receive`
//! authenticates the sender, and refuses while this node is lost or in its quiet second. `admit`
//! requires a verified process, and records its position. Without the first, a rolled-back node
//! could acknowledge a leader that it has helped to depose. Without the second, a rolled-back peer
//! could lead.
//!
//! Pings need only an authenticated sender, because they carry the handshake that verifies it. A
//! snapshot fetch needs no verified process either: its sender has not started Raft yet.

use std::cmp::Ordering;
use std::future::ready;
use std::sync::Arc;

use epoch_core::NodeId;
use epoch_proto::raft::peer_service_server::{PeerService, PeerServiceServer};
use epoch_proto::raft::{
    Envelope, HandOverRequest, HandOverResponse, PingRequest, PingResponse, Reply, SnapshotChunk,
    SnapshotProgress,
};
use epochd_machine::Leadership;
use epochd_store::HOW_TO_REPLACE;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use openraft::raft::{AppendEntriesResponse, VoteRequest};
use tonic::{Request, Response, Status, Streaming};

use crate::peers::grpc_status::{decode, encode, internal, raft_status};
use crate::peers::outages::WAS_REMOVED;
use crate::peers::snapshot_send::{self, SnapshotParts};
use crate::protocol::rollback::UntrustedPeer;
use crate::type_config::{AppendRequest, AppendResponse, last_log_id};
use crate::types::{self, LogId, ProcessId, RaftSnapshotMeta, Vote, without_own_leadership};
use crate::wire::Wire;
use crate::{Consensus, PEER_MESSAGE_BYTES_MAX, Sender, plant};

type RpcResponse<T> = Result<Response<T>, Status>;

/// Serves `PeerService`.
#[derive(Debug, Clone)]
pub struct PeerServer(Consensus);

impl Consensus {
    /// Refuses a node that was removed from the cluster, even if its certificate is valid.
    pub fn check_not_removed(&self, sender: NodeId) -> Result<(), Status> {
        if self.state.read().is_removed(sender) {
            let why = format!("node {sender} {WAS_REMOVED}: leave it off");
            return Err(Status::permission_denied(why));
        }
        Ok(())
    }

    /// Serves one of a peer's [`PeerStreams`](crate::PeerStreams), until this node stops.
    pub fn answer_each<Req: Send + 'static, Res, Answering>(
        &self,
        request: Request<Streaming<Req>>,
        answer: impl Fn(Arc<Request<()>>, Req) -> Answering + Send + 'static,
    ) -> Response<BoxStream<'static, Result<Res, Status>>>
    where
        Answering: Future<Output = Result<Res, Status>> + Send + 'static,
    {
        let (call, requests) = split(request);
        let sender = call.extensions().get::<Sender>().map(|sender| sender.0);
        let this = self.clone();
        let call = Arc::new(call);
        let requests = requests.take_until(self.stopped.clone().cancelled_owned());
        let admitted = requests.map(move |request| {
            // Check for removal at each message, because the listener checks only when the stream
            // begins.
            sender.map_or(Ok(()), |sender| this.check_not_removed(sender))?;
            request
        });
        let answers = admitted.and_then(move |request| answer(Arc::clone(&call), request));
        Response::new(answers.boxed())
    }

    /// The service for the peer listener.
    pub fn peer_service(&self) -> PeerServiceServer<PeerServer> {
        PeerServiceServer::new(PeerServer(self.clone()))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
    }
}

impl PeerServer {
    /// Checks the sender. Also checks that this node may take part in Raft: its disk has lost no data,
    /// and it is not in its quiet second.
    fn check_may_receive<'a, T>(
        &self,
        request: &Request<T>,
        envelope: impl Into<Option<&'a Envelope>>,
    ) -> Result<&'a Envelope, Status> {
        let envelope = self.0.identity.check_from(request, envelope)?;
        let outdated = &self.0.peers.outdated;
        outdated.check_sender(envelope.from, ProcessId(envelope.process), None)?;
        self.check_not_lost()?;
        match self.0.is_quiet() {
            false => Ok(envelope),
            true => Err(Status::unavailable(
                "quiet: the process has just started, or its clock has jumped",
            )),
        }
    }

    fn check_not_lost(&self) -> Result<(), Status> {
        let loss = self.0.own_loss();
        loss.map_or(Ok(()), |why| Err(Status::failed_precondition(why)))
    }

    /// Passes the sender's vote and log to rollback detection, before openraft sees the message.
    /// Returns the vote in a form that is safe to pass to openraft.
    fn admit(&self, from: &Envelope, vote: Vote, last: Option<LogId>) -> Result<Vote, Status> {
        let id = *vote.leader_id();
        if id.node_id != from.from {
            return Err(Status::invalid_argument("the vote is another node's"));
        }
        let detector = &mut self.0.protocol().rollback;
        match detector.record(from.from, ProcessId(from.process), id, last) {
            Ok(()) => Ok(without_own_leadership(vote, self.0.identity.me)),
            Err(why @ UntrustedPeer::Unverified(_)) => Err(Status::unavailable(why.to_string())),
            Err(why @ UntrustedPeer::Lost(_)) => Err(Status::failed_precondition(why.to_string())),
        }
    }

    /// Decodes a snapshot's envelope, and checks it like [`Self::admit`].
    fn admit_snapshot(&self, envelope: &Envelope) -> Result<(Vote, RaftSnapshotMeta), Status> {
        let (vote, meta): (Vote, RaftSnapshotMeta) = decode(&envelope.body)?;
        Ok((self.admit(envelope, vote, meta.last_log_id)?, meta))
    }

    /// Stops the process if a current leader lacks an entry that this node has applied. That can happen
    /// only if the nodes that elected the leader have lost the entry. openraft would not notice,
    /// because it assumes that applied entries match.
    fn stop_if_contradicted(&self, append: &AppendRequest) {
        let (applied, vote) = {
            let metrics = self.0.raft.metrics();
            let metrics = metrics.borrow();
            (metrics.last_applied, metrics.vote)
        };
        let Some(applied) = applied else {
            return;
        };
        if append.vote.leader_id() >= vote.leader_id() && contradicts(append, &applied) {
            self.0.host.stop(&format!(
                "the leader, node {}, lacks entry {applied}, which this node has applied: the disks of a majority \
                 were rolled back, or lost it. Keep this folder: a backup of it (epochd backup) has what they \
                 lost. Then either restore the cluster from that backup, or replace this node. {HOW_TO_REPLACE}",
                append.vote.leader_id().node_id
            ));
        }
    }

    /// Handles one append. `call` identifies the connection's sender.
    async fn handle_append(
        &self,
        call: &Request<()>,
        envelope: &Envelope,
    ) -> Result<Reply, Status> {
        let checked = self.check_may_receive(call, envelope);
        let envelope = plant!(NoQuietAcknowledgements, checked? => envelope);
        let mut append: AppendRequest = decode(&envelope.body)?;
        // Record only what is surely on the leader's disk: its committed entries. A leader may send
        // later entries before its own flush.
        let flushed = last_log_id(&append).min(append.leader_commit);
        let flushed = plant!(UnflushedAsLost, flushed => last_log_id(&append));
        append.vote = self.admit(envelope, append.vote, flushed)?;
        self.stop_if_contradicted(&append);
        if *self.0.peers.log.vote.borrow() <= Some(append.vote) {
            let leadership = types::leadership(append.vote.leader_id());
            let mut protocol = self.0.protocol();
            protocol.on_leader_message(leadership);
            protocol.on_commit(append.vote.leader_id(), append.leader_commit);
        }
        let response = if self.0.accept_without_core(&append) {
            AppendEntriesResponse::Success
        } else {
            self.append_in_core(append).await?
        };
        self.reply(&response).map(Response::into_inner)
    }

    /// Passes an append to openraft's core, which may be waiting for the disk.
    async fn append_in_core(&self, append: AppendRequest) -> Result<AppendResponse, Status> {
        // Without a limit, heartbeats would pile up behind a disk that hangs.
        let is_heartbeat = append.entries.is_empty();
        let waiting = is_heartbeat.then(|| self.0.waiting_heartbeats.try_acquire());
        let busy = |_none| Status::unavailable("this node waits for its disk");
        let _waiting = waiting.transpose().map_err(busy)?;
        let response = self.0.raft.append_entries(append).await;
        response.map_err(raft_status)
    }

    fn handle_ping(&self, call: &Request<()>, ping: &PingRequest) -> Result<PingResponse, Status> {
        let envelope = self.0.identity.check_from(call, &ping.envelope)?;
        let introduction = ping.introduction.as_ref();
        let process = ProcessId(envelope.process);
        self.0
            .peers
            .outdated
            .check_sender(envelope.from, process, introduction)?;
        self.0
            .record_address_news(envelope.from, ping.addresses.as_ref());
        self.0.answer_ping(envelope, introduction)
    }

    fn reply(&self, value: &impl Wire) -> RpcResponse<Reply> {
        Ok(Response::new(Reply {
            body: encode(value)?,
            process: self.0.identity.process.0,
        }))
    }
}

#[tonic::async_trait]
impl PeerService for PeerServer {
    async fn append(&self, request: Request<Envelope>) -> RpcResponse<Reply> {
        let this = self.clone();
        let (call, envelope) = split(request);
        let appending =
            run_to_completion(async move { this.handle_append(&call, &envelope).await });
        appending.await.map(Response::new)
    }

    type AppendStreamStream = BoxStream<'static, Result<Reply, Status>>;

    async fn append_stream(
        &self,
        request: Request<Streaming<Envelope>>,
    ) -> RpcResponse<Self::AppendStreamStream> {
        let this = Arc::new(self.clone());
        Ok(self.0.answer_each(request, move |call, envelope| {
            let this = Arc::clone(&this);
            async move { this.handle_append(&call, &envelope).await }
        }))
    }

    async fn vote(&self, request: Request<Envelope>) -> RpcResponse<Reply> {
        let envelope = self.check_may_receive(&request, request.get_ref())?;
        let mut vote: VoteRequest<_> = decode(&envelope.body)?;
        vote.vote = self.admit(envelope, vote.vote, None)?;
        let this = self.0.clone();
        let candidate = types::leadership(vote.vote.leader_id());
        if this.protocol().lease_blocks(candidate.node) {
            return Err(Status::unavailable("this node has a leader"));
        }
        let voting = run_to_completion(async move {
            this.end_lease(candidate).await.map_err(raft_status)?;
            let response = this.raft.vote(vote).await.map_err(raft_status)?;
            if response.vote_granted {
                this.protocol().on_vote_granted(candidate);
            }
            Ok(response)
        });
        self.reply(&voting.await?)
    }

    async fn send_snapshot(
        &self,
        request: Request<SnapshotChunk>,
    ) -> RpcResponse<SnapshotProgress> {
        let envelope = self.check_may_receive(&request, &request.get_ref().envelope)?;
        let from = envelope.from;
        let head = self.admit_snapshot(envelope)?;
        let this = self.0.clone();
        let storing = async move { this.handle_chunk(from, head, request.into_inner()).await };
        run_to_completion(storing).await.map(Response::new)
    }

    type FetchSnapshotStream = SnapshotParts;

    async fn fetch_snapshot(&self, request: Request<Envelope>) -> RpcResponse<SnapshotParts> {
        let identity = &self.0.identity;
        let snapshots = &self.0.snapshots;
        let envelope = identity.check_from(&request, request.get_ref())?;
        self.check_not_lost()?;
        let at_least: u64 = decode(&envelope.body)?;
        let reaches = |last: LogId| last.index >= at_least;
        let newest = snapshots.newest();
        let Some(stored) = newest.filter(|stored| stored.meta().last_log_id.is_some_and(reaches))
        else {
            // Request a new snapshot. It may reach that index by the time the peer tries again.
            snapshots.request_new();
            let why = format!("this node has no snapshot that reaches index {at_least}");
            return Err(Status::not_found(why));
        };
        let head = identity.envelope(envelope.from, encode(&stored.meta())?);
        Ok(Response::new(snapshot_send::stream_parts(head, stored)))
    }

    async fn hand_over(&self, request: Request<HandOverRequest>) -> RpcResponse<HandOverResponse> {
        let HandOverRequest { envelope, term, to } = request.get_ref();
        let envelope = self.check_may_receive(&request, envelope)?;
        let this = self.0.clone();
        let term = *term;
        let node = envelope.from;
        let to = *to;
        self.admit(envelope, Vote::new(term, node), None)?;
        run_to_completion(async move { this.take_over(Leadership { term, node }, to).await })
            .await?;
        Ok(Response::new(HandOverResponse {}))
    }

    async fn ping(&self, request: Request<PingRequest>) -> RpcResponse<PingResponse> {
        let (call, ping) = split(request);
        self.handle_ping(&call, &ping).map(Response::new)
    }

    type PingStreamStream = BoxStream<'static, Result<PingResponse, Status>>;

    async fn ping_stream(
        &self,
        request: Request<Streaming<PingRequest>>,
    ) -> RpcResponse<Self::PingStreamStream> {
        let this = self.clone();
        Ok(self.0.answer_each(request, move |call, ping| {
            ready(this.handle_ping(&call, &ping))
        }))
    }
}

/// Whether an append contradicts the committed entry `applied`: the append has a different entry at
/// that index, or has an entry of a later leader at a lower index.
fn contradicts(request: &AppendRequest, applied: &LogId) -> bool {
    let named = request.entries.iter().map(|entry| entry.log_id);
    let mut named = request.prev_log_id.into_iter().chain(named);
    named.any(|id| match id.index.cmp(&applied.index) {
        Ordering::Less => id.leader_id > applied.leader_id,
        Ordering::Equal => id != *applied,
        Ordering::Greater => false,
    })
}

/// Separates a message from what is known of its connection.
fn split<T>(request: Request<T>) -> (Request<()>, T) {
    let (metadata, extensions, message) = request.into_parts();
    (Request::from_parts(metadata, extensions, ()), message)
}

/// Runs `work` to completion even if the caller disconnects: a cancelled append would be half done.
async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    tokio::spawn(work).await.map_err(internal)?
}

#[cfg(test)]
mod tests;
