//! The history's calls between nodes: fetching missing leaves, and signing checkpoints.

use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_core::NodeId;
use epoch_proto::raft::peer_history_service_client::PeerHistoryServiceClient;
use epoch_proto::raft::peer_history_service_server::PeerHistoryService;
use epoch_proto::raft::{
    FetchHistoryRequest, FetchHistoryResponse, SignCheckpointRequest, Vouched,
};
use epochd_consensus::{Member, Traffic};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status};

use super::checkpoints;
use crate::node::Node;
use crate::signing::cosigning::Cosigner;

const INTERVAL: Duration = Duration::from_secs(1);
/// How often the peers are asked again for leaves that none of them had.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// The time-out of one fetch. It is long enough for the slowest link that can carry Raft's appends.
const FETCH_WITHIN: Duration = Duration::from_secs(30);

/// Serves `PeerHistoryService`.
#[derive(Debug, Clone)]
pub struct HistoryServer(pub Arc<Node>);

#[tonic::async_trait]
impl PeerHistoryService for HistoryServer {
    async fn sign(
        &self,
        request: Request<SignCheckpointRequest>,
    ) -> tonic::Result<Response<Vouched>> {
        let SignCheckpointRequest {
            envelope,
            size,
            root,
        } = request.get_ref();
        Cosigner(Arc::clone(&self.0)).open(&request, envelope)?;
        let signed = checkpoints::sign_for_peer(&self.0, *size, root).await;
        signed
            .map(Response::new)
            .map_err(|why| Status::failed_precondition(why.to_string()))
    }

    async fn fetch(
        &self,
        request: Request<FetchHistoryRequest>,
    ) -> tonic::Result<Response<FetchHistoryResponse>> {
        let Self(node) = self;
        let wanted = request.get_ref();
        node.consensus.check_from(&request, &wanted.envelope)?;
        let numbers = wanted.first..wanted.end;
        let blocks = node
            .history
            .with_store(move |store| store.last_blocks(&numbers))
            .await?;
        Ok(Response::new(FetchHistoryResponse { blocks }))
    }
}

/// Fetches the leaves that this node lacks. Never returns.
pub(super) async fn fetch(node: &Node) {
    let history = &node.history;
    let mut asked = Instant::now();
    loop {
        // Until there is a leader, the peers that could help may still be starting.
        let is_connected = node.leader().is_ok() && node.consensus.reaches_quorum();
        if is_connected && (history.is_fetching() || asked.elapsed() >= ASK_AGAIN_AFTER) {
            let lacking = history.store.report().lacking;
            match fetch_some(node, &lacking).await {
                Fetched::Some => continue,
                Fetched::None => history.unavailable.store(Arc::new(lacking)),
                Fetched::Unwritable => sleep(ASK_AGAIN_AFTER).await,
            }
            asked = Instant::now();
        }
        epochd_consensus::clock::next_tick(INTERVAL).await;
    }
}

enum Fetched {
    Some,
    None,
    /// A peer has the leaves, but this node cannot store them. The leaves do not count as lost, so
    /// clients that need them should still be sent to another node.
    Unwritable,
}

async fn fetch_some(node: &Node, lacking: &[Range<u64>]) -> Fetched {
    for numbers in lacking {
        let mut peers: Vec<_> = node.consensus.other_members().into_iter().collect();
        peers.retain(|(peer, _)| node.consensus.is_reachable(*peer));
        // Ask the leader last, because it has the most work.
        let leader = node.leader().ok();
        peers.sort_by_key(|(peer, _)| leader == Some(*peer));
        for (peer, member) in peers {
            match fetch_from(node, peer, &member, numbers.clone()).await {
                Ok(fetched) => return fetched,
                Err(error) => tracing::debug!(peer, ?numbers, "no history fetched: {error:#}"),
            }
        }
    }
    Fetched::None
}

async fn fetch_from(
    node: &Node,
    peer: NodeId,
    member: &Member,
    numbers: Range<u64>,
) -> Result<Fetched> {
    let channel = node
        .consensus
        .channel(peer, &member.addresses.peer, Traffic::Bulk)?;
    let request = FetchHistoryRequest {
        envelope: Some(node.consensus.envelope(peer)),
        first: numbers.start,
        end: numbers.end,
    };
    let mut client = PeerHistoryServiceClient::new(channel);
    let blocks = timeout(FETCH_WITHIN, client.fetch(request))
        .await??
        .into_inner()
        .blocks;
    ensure!(!blocks.is_empty(), "it lacks them too");
    let filling = node
        .history
        .with_store(move |store| store.fill(&numbers, &blocks));
    match filling.await {
        Ok(()) => Ok(Fetched::Some),
        Err(error) if error.kind() == ErrorKind::InvalidData => Err(error.into()),
        Err(_reported) => Ok(Fetched::Unwritable),
    }
}
