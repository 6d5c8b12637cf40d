//! One peer, as the consensus library and the heartbeats reach it: who may speak to whom, and which
//! answers count.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;
use epoch_core::{NodeId, error_chain};
use epoch_machine::Leadership;
use epoch_proto::raft::peer_service_client::PeerServiceClient;
use epoch_proto::raft::{Envelope, Reply};
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::{OptionalSend, RaftNetwork, RaftNetworkFactory};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::transport::Channel;

use super::contact::{Contact, QUIET, SILENCE_AFTER};
use super::memory::Refusal;
use super::network::{Line, PEER_MESSAGE_BYTES_MAX, Peers};
use super::types::{LogId, ProcessId, TypeConfig, Vote, leadership, without_own_leadership};
use crate::addresses::Addresses;
use crate::clock;

/// Larger messages take the connection for bulk data, so that heartbeats never wait behind them.
const QUICK_BYTES_MAX: usize = 64 << 10;
/// An answer that takes longer counts only once a fresh one confirms it: this process may have been
/// stopped meanwhile, the peer brought back on a rolled-back disk, and its quiet second be over.
pub(super) const ANSWER_COUNTS_FOR: Duration = QUIET.saturating_sub(SILENCE_AFTER);

pub(super) type Append = AppendEntriesRequest<TypeConfig>;
pub(super) type Appended = AppendEntriesResponse<NodeId>;

/// Why a call to a peer gave no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("this leader is silent")]
    Silent,
    #[error("this node keeps quiet")]
    Quiet,
    #[error("the peer's address does not parse")]
    Address(#[source] tonic::transport::Error),
    #[error("the peer cannot be reached")]
    Status(#[from] Box<Status>),
    #[error("a message does not encode or decode")]
    Codec(#[from] postcard::Error),
    #[error("the snapshot cannot be read")]
    Snapshot(#[from] std::io::Error),
    #[error("no longer wanted")]
    Cancelled,
    #[error("the answer came too late")]
    Late,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("this node has lost what it had acknowledged")]
    OwnLoss,
}

/// The end of the log that an append speaks of.
pub(crate) fn last_log_id(request: &Append) -> Option<LogId> {
    let last = request.entries.last().map(|entry| entry.log_id);
    last.or(request.prev_log_id)
}

/// Whether an append has another entry in the place of `applied`, which was agreed by a majority, or
/// a later leader's entry before it.
pub(crate) fn contradicts(request: &Append, applied: &LogId) -> bool {
    let named = request.entries.iter().map(|entry| entry.log_id);
    let mut named = request.prev_log_id.into_iter().chain(named);
    named.any(|id| match id.index.cmp(&applied.index) {
        Ordering::Less => id.leader_id > applied.leader_id,
        Ordering::Equal => id != *applied,
        Ordering::Greater => false,
    })
}

/// An append without entries: a heartbeat, which also asks whether the peer's log has `last`.
pub(super) fn heartbeat(vote: Vote, last: Option<LogId>) -> Append {
    AppendEntriesRequest {
        vote,
        prev_log_id: last,
        entries: Vec::new(),
        leader_commit: None,
    }
}

type Call = for<'a> fn(
    &'a mut PeerServiceClient<Channel>,
    Envelope,
) -> futures::future::BoxFuture<'a, Result<tonic::Response<Reply>, Status>>;

/// The way to one peer.
#[derive(Debug, Clone)]
pub(super) struct PeerLink {
    peers: Peers,
    pub(super) target: NodeId,
    address: String,
}

impl PeerLink {
    pub(super) fn new(peers: Peers, target: NodeId, address: String) -> Self {
        Self {
            peers,
            target,
            address,
        }
    }

    pub(super) fn contact(&self) -> &Contact {
        self.peers.contact()
    }

    pub(super) fn envelope(&self, body: Bytes) -> Envelope {
        self.peers.identity().envelope(self.target, body)
    }

    pub(super) fn client(&self, line: Line) -> Result<PeerServiceClient<Channel>, CallError> {
        let channel = self.peers.channel(self.target, &self.address, line);
        Ok(PeerServiceClient::new(channel.map_err(CallError::Address)?)
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX))
    }

    async fn call<A: DeserializeOwned>(
        &self,
        request: &impl Serialize,
        call: Call,
    ) -> Result<(A, ProcessId), CallError> {
        self.reachable()?;
        let body = Bytes::from(postcard::to_stdvec(request)?);
        let line = if body.len() > QUICK_BYTES_MAX {
            Line::Bulk
        } else {
            Line::Peer
        };
        let reply = call(&mut self.client(line)?, self.envelope(body))
            .await
            .map_err(Box::new)?
            .into_inner();
        Ok((postcard::from_bytes(&reply.body)?, ProcessId(reply.process)))
    }

    /// Nothing is said to a node that has lost what it had acknowledged, nor by one, nor in the
    /// quiet second.
    pub(super) fn reachable(&self) -> Result<(), CallError> {
        let contact = self.contact();
        let memory = contact.memory();
        if contact.quiet_left().is_some() {
            Err(CallError::Quiet)
        } else if memory.is_own_loss() {
            Err(CallError::OwnLoss)
        } else if memory.is_lost(self.target) {
            Err(Refusal::Lost(self.target).into())
        } else {
            Ok(())
        }
    }

    /// The leadership under which `vote` speaks, if this node may speak under it.
    pub(super) fn speaking(&self, vote: &Vote) -> Result<Leadership, CallError> {
        let leadership = leadership(vote.leader_id());
        if self.contact().may_speak(leadership) {
            Ok(leadership)
        } else {
            Err(CallError::Silent)
        }
    }

    /// Notes why the peer did not take something in.
    fn hindered(&self, error: &CallError) {
        self.contact().hindered(self.target, error_chain(error));
    }

    pub(super) fn received(&self, vote: Vote) -> Vote {
        without_own_leadership(vote, self.peers.identity().me)
    }

    /// Sends an append, however long it takes to arrive, and takes in what the answer says of the
    /// peer's log.
    pub(super) async fn append(&self, request: Append) -> Result<Appended, CallError> {
        let _sending = (!request.entries.is_empty()).then(|| self.contact().sending(self.target));
        let answer = self.append_once(&request).await;
        if request.entries.is_empty() || !matches!(answer, Err(CallError::Late)) {
            return answer;
        }
        let has = async |last| self.append_once(&heartbeat(request.vote, last)).await;
        match has(last_log_id(&request)).await? {
            AppendEntriesResponse::Conflict => {}
            confirmed => return Ok(confirmed),
        }
        // Where not even the entry before is there, the search for the last one in common goes on.
        match has(request.prev_log_id).await? {
            AppendEntriesResponse::Conflict => {
                self.contact().advanced(self.target);
                Ok(AppendEntriesResponse::Conflict)
            }
            _ => Err(CallError::Late),
        }
    }

    async fn append_once(&self, request: &Append) -> Result<Appended, CallError> {
        let sent = clock::boot();
        let leadership = self.speaking(&request.vote)?;
        let (response, process) = self
            .call(request, |client, envelope| {
                Box::pin(client.append(envelope))
            })
            .await?;
        in_time(sent)?;
        // Before the consensus library counts it.
        self.remember(request, &response, process)?;
        if let AppendEntriesResponse::HigherVote(vote) = response {
            return Ok(AppendEntriesResponse::HigherVote(self.received(vote)));
        }
        let contact = self.contact();
        contact.acknowledged(leadership, self.target, sent);
        if response.is_success() && !request.entries.is_empty() {
            contact.advanced(self.target);
        }
        Ok(response)
    }

    /// Takes in what the answer to an append says of the peer's log.
    fn remember(
        &self,
        request: &Append,
        response: &Appended,
        process: ProcessId,
    ) -> Result<(), Refusal> {
        let memory = self.contact().memory();
        let (peer, vote) = (self.target, *request.vote.leader_id());
        match response {
            AppendEntriesResponse::Success => {
                memory.record(peer, process, vote, last_log_id(request))
            }
            AppendEntriesResponse::PartialSuccess(matched) => {
                memory.record(peer, process, vote, *matched)
            }
            AppendEntriesResponse::Conflict => match request.prev_log_id {
                Some(prev) => memory.lacks(peer, process, vote, prev.index),
                None => memory.admit(peer, process),
            },
            AppendEntriesResponse::HigherVote(_) => memory.admit(peer, process),
        }
    }
}

fn in_time(sent: Duration) -> Result<(), CallError> {
    if clock::boot().saturating_sub(sent) < ANSWER_COUNTS_FOR {
        Ok(())
    } else {
        Err(CallError::Late)
    }
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, node: &Addresses) -> PeerClient {
        PeerClient {
            link: PeerLink::new(self.clone(), target, node.peer.clone()),
            under_way: None,
            failing: None,
        }
    }
}

/// openraft's way to one peer.
#[derive(Debug)]
pub(crate) struct PeerClient {
    link: PeerLink,
    under_way: Option<UnderWay>,
    /// Why the last snapshot was not sent, reported once.
    failing: Option<String>,
}

/// An append with entries that is on its way.
///
/// The consensus library gives up each append after one heartbeat, and then sends the same entries
/// again. Over a slow network none would ever arrive. So this one goes on, and is found again by
/// the call that repeats it.
#[derive(Debug)]
struct UnderWay {
    vote: Vote,
    prev: Option<LogId>,
    last: Option<LogId>,
    answer: AbortOnDropHandle<Result<Appended, CallError>>,
}

impl UnderWay {
    fn begin(link: PeerLink, request: Append) -> Self {
        Self {
            vote: request.vote,
            prev: request.prev_log_id,
            last: last_log_id(&request),
            answer: AbortOnDropHandle::new(tokio::spawn(async move { link.append(request).await })),
        }
    }
}

impl PeerClient {
    /// Sends an append with entries, or waits for the answer to the one that it repeats. Dropped
    /// before its end, it leaves that one under way.
    async fn append_or_rejoin(&mut self, request: Append) -> Result<Appended, CallError> {
        let wanted = last_log_id(&request);
        let same = |one: &UnderWay| one.vote == request.vote && one.prev == request.prev_log_id;
        self.under_way = self.under_way.take().filter(same);
        let link = &self.link;
        let begin = || UnderWay::begin(link.clone(), request);
        let under_way = self.under_way.get_or_insert_with(begin);
        let sent = under_way.last;
        let answer = (&mut under_way.answer).await;
        self.under_way = None;
        match answer.unwrap_or(Err(CallError::Cancelled))? {
            AppendEntriesResponse::Success if sent < wanted => {
                Ok(AppendEntriesResponse::PartialSuccess(sent))
            }
            answer => Ok(answer),
        }
    }

    /// A snapshot could not be sent: it is tried again and again, so it is said once.
    fn not_sent(&mut self, error: CallError) -> StreamingError<TypeConfig, Fatal<NodeId>> {
        self.link.hindered(&error);
        let is_bad = match &error {
            CallError::Snapshot(_) => true,
            CallError::Status(status) => status.code() == tonic::Code::DataLoss,
            _ => false,
        };
        if is_bad {
            self.link.peers.want_another_snapshot();
        }
        // That it is away is reported elsewhere.
        let is_away = match &error {
            CallError::Status(status) => status.code() == tonic::Code::Unavailable,
            _ => false,
        };
        let why = error_chain(&error);
        if !is_away && self.failing.as_ref() != Some(&why) {
            tracing::warn!(
                node = self.link.peers.identity().me,
                peer = self.link.target,
                why,
                "a snapshot was not sent: trying on"
            );
            self.failing = Some(why);
        }
        streaming_error(error)
    }
}

type RpcResult<T> = Result<T, RPCError<NodeId, Addresses, RaftError<NodeId>>>;

fn rpc_error(error: CallError) -> RPCError<NodeId, Addresses, RaftError<NodeId>> {
    match error {
        // What is called a network error is sent again at once: thousands of times a second to
        // a peer that is down.
        CallError::Silent
        | CallError::Quiet
        | CallError::Address(_)
        | CallError::Status(_)
        | CallError::Refused(_)
        | CallError::Late
        | CallError::OwnLoss => RPCError::Unreachable(Unreachable::new(&error)),
        CallError::Codec(_) | CallError::Snapshot(_) | CallError::Cancelled => {
            RPCError::Network(NetworkError::new(&error))
        }
    }
}

fn streaming_error(error: CallError) -> StreamingError<TypeConfig, Fatal<NodeId>> {
    StreamingError::Unreachable(Unreachable::new(&error))
}

impl RaftNetwork<TypeConfig> for PeerClient {
    async fn append_entries(&mut self, request: Append, _option: RPCOption) -> RpcResult<Appended> {
        let answer = if request.entries.is_empty() {
            self.link.append(request).await
        } else {
            self.append_or_rejoin(request).await
        };
        answer.map_err(|error| {
            self.link.hindered(&error);
            rpc_error(error)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<NodeId>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<NodeId>> {
        let sent = clock::boot();
        let (response, process): (VoteResponse<NodeId>, _) = self
            .link
            .call(&request, |client, envelope| Box::pin(client.vote(envelope)))
            .await
            .map_err(rpc_error)?;
        in_time(sent).map_err(rpc_error)?;
        let (memory, target) = (self.link.contact().memory(), self.link.target);
        let counts = if response.vote_granted {
            memory.record(target, process, *response.vote.leader_id(), None)
        } else {
            memory.admit(target, process)
        };
        counts.map_err(|refusal| rpc_error(refusal.into()))?;
        Ok(VoteResponse {
            vote: self.link.received(response.vote),
            ..response
        })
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

#[cfg(test)]
mod tests {
    use super::super::test_node::TestNode;
    use super::super::types::LeaderId;
    use super::*;

    /// Two nodes past their quiet second that have verified each other, and the way from the
    /// first to the other.
    async fn two() -> (TestNode, TestNode, PeerClient) {
        let (one, two) = (TestNode::start(1).await, TestNode::start(2).await);
        one.ping(&two).await;
        one.ping(&two).await;
        for node in [&one, &two] {
            node.quiet_second_over().await;
        }
        let mut peers = one.consensus.peers.clone();
        let client = peers.new_client(two.id, &two.addresses).await;
        (one, two, client)
    }

    async fn append(
        client: &mut PeerClient,
        prev: Option<LogId>,
    ) -> RpcResult<AppendEntriesResponse<NodeId>> {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: prev,
            entries: Vec::new(),
            leader_commit: None,
        };
        let option = RPCOption::new(Duration::from_secs(1));
        client.append_entries(request, option).await
    }

    #[test]
    fn an_append_contradicts_what_it_has_another_entry_for() {
        let id = |term, index| LogId::new(LeaderId::new(term, 1), index);
        let entry = |term, index| openraft::Entry {
            log_id: id(term, index),
            payload: openraft::EntryPayload::Blank,
        };
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id: Some(id(1, 4)),
            entries: vec![entry(1, 5), entry(3, 6)],
            leader_commit: None,
        };
        for agreed in [id(2, 3), id(1, 4), id(1, 5), id(3, 6), id(3, 7)] {
            assert!(!contradicts(&request, &agreed), "{agreed}");
        }
        for lost in [id(2, 4), id(2, 5), id(2, 6), id(2, 7)] {
            assert!(contradicts(&request, &lost), "{lost}");
        }
    }

    #[tokio::test]
    async fn an_acknowledgement_is_remembered_when_it_is_counted() {
        let (one, two, mut client) = two().await;
        let answer = append(&mut client, None).await.unwrap();
        assert_eq!(answer, AppendEntriesResponse::Success);
        // On an empty disk the node would be lost.
        let wiped = TestNode::start(two.id).await;
        let memory = one.consensus.contact.memory();
        memory.hears_nothing_of(two.id);
        one.ping(&wiped).await;
        let remembered = memory.remembered_of_lost(two.id).unwrap();
        assert_eq!(remembered.vote, Some(LeaderId::new(1, 1)));
        // What it would say now is not asked for.
        let refused = append(&mut client, None).await.unwrap_err();
        assert!(matches!(refused, RPCError::Unreachable(_)), "{refused}");
        assert!(refused.to_string().contains("node 2 has lost"), "{refused}");
    }

    #[tokio::test]
    async fn an_answer_of_a_process_that_is_not_verified_is_none() {
        let (one, two, _) = two().await;
        // The same node again, honestly: it knows this one, and is not known yet.
        let again = TestNode::start(two.id).await;
        again.ping(&one).await;
        let memory = again.consensus.contact.memory();
        let process = one.consensus.contact.memory().process();
        assert_eq!(memory.admit(one.id, process), Ok(()));
        again.quiet_second_over().await;
        let mut peers = one.consensus.peers.clone();
        let mut client = peers.new_client(two.id, &again.addresses).await;
        let refused = append(&mut client, None).await.unwrap_err();
        assert!(matches!(refused, RPCError::Unreachable(_)), "{refused}");
        assert!(refused.to_string().contains("not verified"), "{refused}");
    }

    #[tokio::test]
    async fn a_conflict_below_what_was_acknowledged_never_reaches_the_core() {
        let (one, two, mut client) = two().await;
        append(&mut client, None).await.unwrap();
        let last = LogId::new(LeaderId::new(1, 1), 10);
        let later = LogId::new(LeaderId::new(1, 1), 11);
        let memory = one.consensus.contact.memory();
        let process = two.consensus.contact.memory().process();
        memory
            .record(two.id, process, last.leader_id, Some(last))
            .unwrap();
        let answer = append(&mut client, Some(later)).await.unwrap();
        assert_eq!(answer, AppendEntriesResponse::Conflict, "an ordinary one");
        let refused = append(&mut client, Some(last)).await.unwrap_err();
        assert!(refused.to_string().contains("node 2 has lost"), "{refused}");
        assert!(memory.is_lost(two.id));
    }

    #[tokio::test]
    async fn a_node_that_has_lost_its_disk_sends_nothing() {
        let (one, _two, mut client) = two().await;
        let memory = one.consensus.contact.memory();
        memory.found_lost(2, &super::super::types::Position::default());
        let request = VoteRequest::new(Vote::new(5, 1), None);
        let option = RPCOption::new(Duration::from_secs(1));
        let refused = client.vote(request, option).await.unwrap_err();
        assert!(
            refused.to_string().contains("this node has lost"),
            "{refused}"
        );
        let refused = append(&mut client, None).await.unwrap_err();
        assert!(matches!(refused, RPCError::Unreachable(_)), "{refused}");
    }
}
