//! Making any node's state current, for work that cannot be forwarded to the leader.
//!
//! This is Raft's read index. A follower asks for it with a Status call to the leader's peer
//! listener, which the leader answers only after a quorum has confirmed its leadership.

use std::time::Duration;

use epoch_core::{NodeId, Reason};
use epoch_proto::v1::StatusRequest;
use epoch_proto::v1::cluster_service_client::ClusterServiceClient;
use epochd_consensus::Traffic;
use tokio::time::{sleep, timeout};

use super::leadership_checks::CheckError;
use crate::monitoring::readiness::Unready;
use crate::node::Node;

/// How long the leader has to answer. A leader without a quorum stops serving much sooner.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// How long a node waits to apply up to the read index. If it needs longer, it is far behind, and
/// another node can serve the caller sooner.
const APPLY_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why a node cannot tell that its state is current.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum NotCurrent {
    #[error(transparent)]
    Unready(#[from] Unready),
    #[error(transparent)]
    Unconfirmed(#[from] CheckError),
    #[error("the leader, node {0}, has not confirmed its log")]
    Leader(NodeId),
    #[error("it is {0} log entries behind the leader")]
    Behind(u64),
}

impl NotCurrent {
    /// The reason to give the client. Both possible reasons make a client try another node.
    pub fn reason(self) -> Reason {
        match self {
            Self::Unready(_) | Self::Behind(_) => Reason::NoLeader,
            Self::Unconfirmed(_) | Self::Leader(_) => Reason::NoQuorum,
        }
    }
}

impl Node {
    /// On the leader: a log index that covers everything acknowledged before this call.
    pub async fn read_index(&self) -> Result<u64, CheckError> {
        self.reads.confirm().await?;
        Ok(self.state.read().index())
    }

    /// Waits until this node has applied everything that the cluster acknowledged before this call.
    pub async fn catch_up(&self) -> Result<(), NotCurrent> {
        let leader = self.leader()?;
        let index = if leader == self.id {
            self.read_index().await?
        } else {
            let asked = timeout(self.consensus.stretch(ANSWER_WITHIN), self.ask_read_index()).await;
            asked.ok().flatten().ok_or(NotCurrent::Leader(leader))?
        };
        let behind = || index.saturating_sub(self.state.read().index());
        let applied = timeout(self.consensus.stretch(APPLY_WITHIN), async {
            while behind() > 0 {
                sleep(POLL_INTERVAL).await;
            }
        });
        applied
            .await
            .map_err(|_elapsed| NotCurrent::Behind(behind()))
    }

    async fn ask_read_index(&self) -> Option<u64> {
        let consensus = &self.consensus;
        let (leader, addresses) = consensus.leader()?;
        let channel = consensus.channel(leader, &addresses.peer, Traffic::Calls);
        let mut client = ClusterServiceClient::new(channel.ok()?);
        let status = client.status(StatusRequest {}).await.ok()?;
        Some(status.get_ref().applied)
    }
}
