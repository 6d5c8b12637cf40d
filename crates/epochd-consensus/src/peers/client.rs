//! openraft's network interface, on top of [`PeerLink`].
//!
//! Invariant: a granted vote is held back from openraft until `protocol/votes.rs` has counted a quorum
//! of recently confirmed votes, or a higher vote has ended the campaign. By itself, openraft would
//! count a vote of any age, even if the voter's disk has been rolled back since and the voter has voted
//! for another candidate.

use epoch_core::{NodeId, error_chain};
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::storage::Snapshot;
use openraft::{OptionalSend, RaftNetwork, RaftNetworkFactory};

use crate::openraft_09::commit_notice::AppendSender;
use crate::openraft_09::log_probe::{self, LogProbe};
use crate::peers::link::{PeerCallError, PeerLink};
use crate::peers::network::Peers;
use crate::timing::{RESEND_AFTER, VOTE_RETRY_AFTER};
use crate::type_config::{AppendRequest, AppendResponse, TypeConfig};
use crate::types::{Addresses, LogId, Vote, leadership};

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, node: &Addresses) -> PeerClient {
        PeerClient {
            link: PeerLink::new(self.clone(), target, node.peer.clone()),
            appends: AppendSender::default(),
            probe: LogProbe::default(),
            failing: None,
        }
    }
}

/// openraft's client for one peer.
#[derive(Debug)]
pub(crate) struct PeerClient {
    link: PeerLink,
    appends: AppendSender,
    probe: LogProbe,
    /// Why the last attempt to send a snapshot failed. It is kept so that the same cause is logged only
    /// once.
    failing: Option<String>,
}

impl PeerClient {
    /// Sends an append, if possible without the entries that the follower has `reported`.
    async fn send_missing(
        &mut self,
        request: AppendRequest,
        reported: Option<LogId>,
    ) -> Result<AppendResponse, PeerCallError> {
        if let Some(shortened) = log_probe::shortened(&request, reported) {
            let answer = self.appends.send(&self.link, shortened).await?;
            if answer.is_success() {
                // Count the answer as progress even if the append had no entries. The search for the
                // end of the follower's matching log can take many round trips, and the leader must not
                // count as stuck meanwhile.
                self.link.peers.progress.record(self.link.target);
            }
            // Do not pass a conflict on to openraft. openraft does not know that the append was
            // shortened, and would conclude that the follower lacks the entry before the original
            // append.
            if !matches!(answer, AppendEntriesResponse::Conflict) {
                return Ok(answer);
            }
        }
        self.appends.send(&self.link, request).await
    }

    /// Handles a failure to send a snapshot. openraft retries forever, so each cause is logged
    /// once.
    fn on_snapshot_failure(
        &mut self,
        error: PeerCallError,
    ) -> StreamingError<TypeConfig, Fatal<NodeId>> {
        let peers = &self.link.peers;
        let peer = self.link.target;
        let why = error_chain(&error);
        peers.progress.record_error(peer, why.clone());
        let code = match &error {
            PeerCallError::Status(status) => Some(status.code()),
            _ => None,
        };
        if matches!(error, PeerCallError::Snapshot(_)) || code == Some(tonic::Code::DataLoss) {
            peers.snapshots.request_new();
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
        // Report `Unreachable`, so that openraft backs off. It retries a network error at once,
        // thousands of times a second if the peer is down.
        _ => RPCError::Unreachable(Unreachable::new(&error)),
    }
}

impl RaftNetwork<TypeConfig> for PeerClient {
    async fn append_entries(
        &mut self,
        request: AppendRequest,
        _option: RPCOption,
    ) -> RpcResult<AppendResponse> {
        let reported = self.link.protocol().last_log_id_of(self.link.target);
        let checked = self.probe.check(&request, reported);
        // Report a network error, because openraft continues without a pause after that kind of error.
        checked.map_err(|cut| NetworkError::new(&cut))?;
        let answer = self.send_missing(request, reported).await;
        answer.map_err(|error| {
            let why = error_chain(&error);
            self.link.peers.progress.record_error(self.link.target, why);
            rpc_error(error)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<NodeId>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<NodeId>> {
        // Repeat the request, so that a granted vote stays recent enough to count. Also repeat it while
        // the voter refuses because it has not verified this process yet, or because its leader's lease
        // has not expired.
        let link = &self.link;
        let id = *request.vote.leader_id();
        let has_won = || link.protocol().has_won(leadership(&id));
        let is_over = || has_won() || link.peers.log.on_disk().vote > Some(id);
        loop {
            let answer = link.request_vote(&request).await;
            let should_repeat = match &answer {
                Ok(response) => response.vote_granted,
                Err(error) => error.is_transient(),
            };
            if should_repeat && !is_over() {
                tokio::time::sleep(VOTE_RETRY_AFTER).await;
            }
            if !should_repeat || is_over() {
                return answer.map_err(rpc_error);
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
                Err(error) => Err(self.on_snapshot_failure(error)),
            },
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RESEND_AFTER))
    }
}
