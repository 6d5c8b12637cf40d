//! The narrow interface to consensus. Nothing outside this module knows openraft.
//!
//! A batch goes down through [`Consensus::write`] into `log_store` and `peer_client`. Once it is
//! committed, `state_machine` applies it, and its outcomes return from that same call.
//!
//! Architecture invariant: a node leads only by winning an election in this process. It sends no
//! Raft message in its quiet second, and none in a leadership that no quorum has acknowledged for
//! 600 ms.
#![expect(clippy::result_large_err, reason = "openraft's own error types")]

mod append_stream;
mod apply;
mod background;
mod backup;
mod clocks;
mod election;
mod event_sink;
mod folder_owner;
mod gossip;
mod heartbeats;
mod identity;
mod json_file;
mod leader_transfer;
mod liveness;
mod log_store;
mod members;
mod network;
mod outages;
mod peer_client;
mod peer_link;
mod peer_service;
mod ping;
mod replay;
mod restored_folder;
mod retention;
mod rollback_detection;
mod shared_state;
mod snapshot_fetch;
mod snapshot_receive;
mod snapshot_send;
mod snapshots;
mod stalled_followers;
mod start;
mod state_hashes;
mod state_machine;
#[cfg(test)]
pub(crate) mod test_node;
mod types;
mod view;
mod vm_generation;
mod voters;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use epoch_core::NodeId;
use epoch_machine::{
    Batch, EncodedCommand, ForeignLeadership, Format, Leadership, Outcome, Readable,
};
use epoch_proto::raft::Envelope;
use tokio::sync::RwLock;
use tokio::time::{Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Request, Status};

pub(crate) use backup::BackupError;
pub(crate) use clocks::{ClockAgreement, TimeEstimate};
pub(crate) use event_sink::EventSink;
pub(crate) use folder_owner::{check_owner, has_been_served};
pub(crate) use identity::NodeIdentity;
pub(crate) use leader_transfer::{HandOverError, NoSuccessor};
pub(crate) use liveness::{CannotLead, Liveness, QUIET, SILENCE_AFTER};
pub(crate) use members::ChangeError;
pub(crate) use peer_service::PeerServer;
pub(crate) use replay::{Replay, describe_log_id, describe_vote};
pub(crate) use restored_folder::{voters_of, write_restored_folder};
pub(crate) use shared_state::SharedState;
pub(crate) use start::{StartError, remembered_loss};
pub(crate) use view::{ClusterView, Member};

use self::network::Peers;
pub(crate) use self::network::{PEER_MESSAGE_BYTES_MAX, PEER_WINDOW_BYTES, Traffic};
use self::snapshot_receive::SnapshotInbox;
use self::snapshots::SnapshotStore;
use self::types::{Proposal, Raft};
use crate::seed::Seed;
use crate::tls::PeerTls;

/// The only Raft group.
pub(crate) const GROUP: u32 = 0;
/// A proposal or leadership check that takes longer has an unknown outcome. On a deposed leader
/// they can hang forever.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a batch was not applied, as far as this node knows.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommitError {
    /// The batch certainly took no effect.
    #[error("this node does not lead")]
    NotLeader,
    /// The batch may still take effect.
    #[error("the outcome is unknown")]
    Unknown,
}

/// One node's consensus.
#[derive(Clone)]
pub(crate) struct Consensus {
    raft: Raft,
    liveness: Liveness,
    peers: Peers,
    seed: Arc<Seed>,
    pub(crate) state: SharedState,
    snapshots: SnapshotStore,
    identity: NodeIdentity,
    /// Each running write holds this shared. A leader transfer holds it exclusively.
    writes: Arc<RwLock<()>>,
    inbox: SnapshotInbox,
    heartbeat: Duration,
    /// How long voters refuse other candidates after a leader's last message.
    lease: Duration,
    /// Ends the peers' streams of appends.
    stopped: CancellationToken,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").finish_non_exhaustive()
    }
}

impl Consensus {
    /// An envelope to another node, without a body.
    pub(crate) fn envelope(&self, to: NodeId) -> Envelope {
        self.identity.envelope(to, Bytes::new())
    }

    /// Checks a peer's envelope against this node and the connection's certificate. Returns the
    /// sender.
    pub(crate) fn check_from<T>(
        &self,
        request: &Request<T>,
        envelope: &Option<Envelope>,
    ) -> Result<NodeId, Status> {
        Ok(self.identity.check_from(request, envelope)?.from)
    }

    pub(crate) fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    /// The TLS settings for new connections between nodes.
    pub(crate) fn tls(&self) -> &PeerTls {
        &self.peers.tls
    }

    /// The channel to a member's peer listener.
    pub(crate) fn channel(
        &self,
        node: NodeId,
        address: &str,
        traffic: Traffic,
    ) -> Result<Channel, tonic::transport::Error> {
        self.peers.channel(node, address, traffic)
    }

    /// Waits until no leader transfer is running on this node.
    pub(crate) async fn leadership_settled(&self) {
        drop(self.writes.read().await);
    }

    /// Commits a batch under the leadership that it names, applies it, and returns its outcomes.
    /// Runs to completion even if the returned future is dropped.
    pub(crate) async fn write(
        &self,
        batch: &Batch<EncodedCommand>,
    ) -> Result<Result<Vec<Outcome>, ForeignLeadership>, CommitError> {
        let _running = self.writes.read().await;
        if self.leading() != Some(batch.leadership) || !self.liveness.may_lead(batch.leadership) {
            return Err(CommitError::NotLeader);
        }
        let format = self.state.read().format();
        let proposal = Proposal(batch.encode(format).into());
        // Its first poll hands the proposal to openraft's own task.
        let writing = self.raft.client_write(proposal);
        let Ok(Ok(response)) = tokio::time::timeout(ANSWER_TIMEOUT, writing).await else {
            // Even an error from openraft leaves it open. That may come after the entry was
            // truncated here, while it is still in another node's log.
            return Err(CommitError::Unknown);
        };
        if types::leadership(&response.log_id.leader_id) != batch.leadership {
            // Another leadership's entry took this index: its outcomes are not this batch's.
            return Ok(Err(ForeignLeadership));
        }
        response.data.outcomes.ok_or(CommitError::Unknown)
    }

    /// Whether a quorum confirms the leadership, in a round that begins after this call. If so,
    /// everything committed before is applied on return.
    pub(crate) async fn check_leadership(&self, leadership: Leadership) -> bool {
        let checking = || tokio::time::timeout(ANSWER_TIMEOUT, self.raft.ensure_linearizable());
        self.liveness.may_lead(leadership)
            && matches!(checking().await, Ok(Ok(_)))
            // openraft may have confirmed a later leadership of this node.
            && self.leading() == Some(leadership)
            && self.liveness.may_lead(leadership)
    }

    /// Tells the followers at once what is committed. Otherwise that waits a moment for more entries.
    pub(crate) async fn announce_commit(&self) {
        // This fails only when the node stops.
        drop(self.raft.trigger().heartbeat().await);
    }

    /// Ends this node's leadership, without deposing another leader.
    ///
    /// Going silent is not enough: an openraft leader never campaigns or steps down by itself, and
    /// it refuses candidates whose log is shorter.
    pub(crate) async fn step_down(&self, leadership: Leadership) {
        if let Err(error) = leader_transfer::end_leadership(&self.raft, leadership).await {
            tracing::warn!(%error, "stepping down failed");
        }
    }

    /// The formats that a node can read, if it has reported them recently.
    pub(crate) fn readable_by(&self, node: NodeId) -> Option<Readable> {
        self.liveness.readable_by(node)
    }

    /// Those of `nodes` that cannot read `format`, with what they can read, or `None` if they have
    /// not reported that recently. The leader checks this before it raises the format or adds a
    /// member.
    pub(crate) fn cannot_read(
        &self,
        format: Format,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> BTreeMap<NodeId, Option<Readable>> {
        let all = nodes.into_iter().map(|node| (node, self.readable_by(node)));
        all.filter(|(_, known)| known.is_none_or(|it| it.check(format).is_err()))
            .collect()
    }

    pub(crate) async fn stop(&self) {
        self.stopped.cancel();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not stop cleanly");
        }
    }
}

/// Ticks every `period`. After a pause it does not catch up on the missed ticks.
pub(crate) fn ticks(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

#[cfg(test)]
mod tests {
    use openraft::error::Fatal;

    use openraft::{EntryPayload, Membership};

    use super::peer_link::heartbeat;
    use super::test_node::{TestNode, blank, log_id};
    use super::types::Vote;

    /// The leader task may be past its shutdown check when openraft stops. It must not exit the
    /// process with a failure then.
    #[tokio::test]
    async fn a_requested_stop_is_no_failure() {
        let node = TestNode::start(1).await;
        node.consensus.stop().await;
        let state = node.consensus.raft.metrics().borrow().running_state.clone();
        assert_eq!(state, Err(Fatal::Stopped));
        assert_eq!(node.consensus.view_now().fatal, None);
    }

    #[tokio::test]
    async fn a_crash_between_storing_a_snapshot_and_truncating_the_log_is_repaired() {
        let node = TestNode::start(2).await;

        // A deposed leader's membership change, which reached no other node.
        let mut unconfirmed = heartbeat(Vote::new_committed(1, 1), None);
        unconfirmed.entries = (0..=100).map(|index| blank(1, index)).collect();
        let alone = Membership::new(vec![[9].into()], ());
        unconfirmed.entries[99].payload = EntryPayload::Membership(alone);
        let raft = &node.consensus.raft;
        raft.append_entries(unconfirmed).await.unwrap();
        node.make_snapshot(95);
        for _ in 0..2 {
            let node = node.after_a_crash().await;
            let voters = node.consensus.view_now().voters;
            assert_eq!(voters, [1, 2, 3].into());
            let mut next = heartbeat(Vote::new_committed(2, 1), Some(log_id(2, 95)));
            next.entries.push(blank(2, 96));
            let appended = node.consensus.raft.append_entries(next).await;
            assert!(appended.unwrap().is_success());
        }
    }
}
