//! [`Consensus`], the node's handle to Raft, with its writes and leadership checks. Other files add
//! their own methods to it.
//!
//! Invariant: a write reports "no effect" only if that is certain. Once openraft has the proposal,
//! every failure is [`CommitError::Unknown`], because the next leader may still commit the entry.
//! Otherwise a client could hold a grant that it believes was refused.

use std::sync::Arc;

use bytes::Bytes;
use epoch_core::NodeId;
use epoch_proto::raft::Envelope;
use epochd_machine::{Batch, EncodedCommand, ForeignLeadership, Leadership, Outcome};
use epochd_store::LogReader;
use tokio::sync::{RwLock, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::addresses::file::AddressFile;
use crate::peers::identity::NodeIdentity;
use crate::peers::network::{Peers, Traffic};
use crate::peers::snapshot_inbox::SnapshotInbox;
use crate::shared_protocol::ProtocolNow;
use crate::storage::snapshots::SnapshotStore;
use crate::timing::{APPLIED_POLL, OUTCOME_WITHIN, Timing};
use crate::type_config::{Proposal, Raft};
use crate::types::ProcessId;
use crate::types::{self};
use crate::{Bootstrap, Host, SharedState};

/// The only Raft group.
pub const GROUP: u32 = 0;

/// Why a batch was not applied, as far as this node knows.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// This node does not lead. The batch certainly took no effect.
    #[error("this node does not lead")]
    NotLeader,
    /// The batch may have taken effect, or may still do so.
    #[error("the outcome is unknown")]
    Unknown,
}

/// One node's consensus.
#[derive(Clone)]
pub struct Consensus {
    pub(crate) raft: Raft,
    pub(crate) peers: Peers,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) timing: Timing,
    /// The replicated state.
    pub state: SharedState,
    pub(crate) log: LogReader,
    pub(crate) snapshots: SnapshotStore,
    /// See [`Figures::checkpoint`](crate::Figures::checkpoint).
    pub(crate) cached_index: watch::Sender<Option<u64>>,
    pub(crate) identity: NodeIdentity,
    /// Each running write holds this lock for reading. A leader transfer holds it for writing, to
    /// hold new writes back.
    pub(crate) writes: Arc<RwLock<()>>,
    /// The file `addresses.json`, locked while it is being written.
    pub(crate) address_file: Arc<tokio::sync::Mutex<AddressFile>>,
    pub(crate) inbox: SnapshotInbox,
    /// A permit for each heartbeat that waits for openraft's core.
    pub(crate) waiting_heartbeats: Arc<Semaphore>,
    /// Cancelled at shutdown. That ends the streams that peers have open to this node.
    pub(crate) stopped: CancellationToken,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").finish_non_exhaustive()
    }
}

impl Consensus {
    /// Returns an envelope that is addressed to another node and has no body.
    pub fn envelope(&self, to: NodeId) -> Envelope {
        self.identity.envelope(to, Bytes::new())
    }

    /// Checks a peer's envelope against this node and the connection's certificate, and
    /// refuses an outdated peer. Returns the sender.
    pub fn check_from<T>(
        &self,
        request: &Request<T>,
        envelope: &Option<Envelope>,
    ) -> Result<NodeId, Status> {
        let envelope = self.identity.check_from(request, envelope)?;
        let process = ProcessId(envelope.process);
        self.peers
            .outdated
            .check_sender(envelope.from, process, None)?;
        Ok(envelope.from)
    }

    pub(crate) fn protocol(&self) -> ProtocolNow<'_> {
        self.peers.protocol.now()
    }

    /// The channel to a member's peer listener.
    pub fn channel(
        &self,
        node: NodeId,
        address: &str,
        traffic: Traffic,
    ) -> Result<Channel, tonic::transport::Error> {
        Ok(self.peers.route(node, address, traffic)?.channel)
    }

    /// Waits until no leader transfer is running on this node.
    pub async fn leadership_settled(&self) {
        drop(self.writes.read().await);
    }

    /// Commits a batch under the leadership that it names, applies it, and returns its outcomes.
    /// Runs to completion even if the returned future is dropped.
    pub async fn write(
        &self,
        batch: &Batch<EncodedCommand>,
    ) -> Result<Result<Vec<Outcome>, ForeignLeadership>, CommitError> {
        let _running = self.writes.read().await;
        if self.leading() != Some(batch.leadership) || !self.may_lead(batch.leadership) {
            return Err(CommitError::NotLeader);
        }
        let format = self.state.read().format();
        let proposal = Proposal(batch.encode(format).into());
        crate::os::preempt().await;
        // The first poll of this future hands the proposal to openraft's own task.
        let writing = self.raft.client_write(proposal);
        let Ok(Ok(response)) = timeout(self.stretch(OUTCOME_WITHIN), writing).await else {
            // The outcome is unknown even after an error from openraft: the entry may have been
            // truncated here, and survive in another node's log.
            return Err(CommitError::Unknown);
        };
        if types::leadership(&response.log_id.leader_id) != batch.leadership {
            // Another leadership's entry took this log index, so the outcomes do not belong to this
            // batch.
            return Ok(Err(ForeignLeadership));
        }
        response.data.outcomes.ok_or(CommitError::Unknown)
    }

    /// Returns whether a quorum confirms the leadership, in a round of heartbeats that begins after
    /// this call. This is Raft's read-index check. It does not wait for any flush.
    ///
    /// If it returns true, and the leadership has committed an entry, the state includes everything
    /// that was committed before the call.
    pub async fn check_leadership(&self, leadership: Leadership) -> bool {
        let committed = self.peers.log.committed();
        let checking = async {
            let is_acknowledged = self.confirm_with_quorum(leadership).await;
            while is_acknowledged && self.state.last_applied() < committed {
                sleep(APPLIED_POLL).await;
            }
            is_acknowledged
        };
        self.may_lead(leadership)
            && timeout(OUTCOME_WITHIN, checking).await == Ok(true)
            && self.may_lead(leadership)
    }

    /// Stops Raft, and closes the log.
    pub async fn stop(&self) {
        self.stopped.cancel();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not stop cleanly");
        }
        // Store the addresses now: `epochd move` may run next, and must see the records that it is
        // to override.
        self.store_addresses().await;
    }
}

#[cfg(test)]
mod tests {
    use openraft::error::Fatal;

    use openraft::{EntryPayload, Membership};

    use crate::test_node::{TestNode, blank, log_id};
    use crate::type_config::heartbeat;
    use crate::types::Vote;

    /// When openraft is stopped on request, the leader task may already have passed its check for a
    /// shutdown. The task must not then exit the process with a failure.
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

        // These entries stand for a deposed leader's membership change that reached no other node.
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
