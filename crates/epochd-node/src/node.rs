//! One node: consensus, and the leader's work on top of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::login::{WorkloadToken, WorkloadTokens};
use epoch_core::NodeId;
use epoch_proto::raft::vouch_service_client::VouchServiceClient;
use epoch_proto::raft::{NoteRequest, NoteResponse};
use epochd_consensus::{CommitError, Consensus, PeerStreams, SharedState, Traffic, clock};
use epochd_machine::{Batch, Command, ForeignLeadership, Leadership, Outcome, SessionKey};
use epochd_net::tls::PeerTls;
use epochd_store::FolderLock;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Error as ChannelError};

use crate::access::denials::Denials;
use crate::access::gate::AccessGate;
use crate::access::key_fetches::KeyFetches;
use crate::access::quotas::Quotas;
use crate::access::rate_limits::Rates;
use crate::bootstrap::BootstrapFile;
use crate::events::notices::Notices;
use crate::events::watch::Watches;
use crate::history::shared::NodeHistory;
use crate::leases::lock_delays::LockDelays;
use crate::leases::queues::Queues;
use crate::leases::renewals::{RenewalTable, RenewalTimes};
use crate::leases::table::Leases;
use crate::monitoring::metrics::Metrics;
use crate::monitoring::traces::Traces;
use crate::program::Program;
use crate::proposer::{ProposeError, Proposer};
use crate::reads::leadership_checks::LeadershipChecks;
use crate::signing::keys::Keys;

/// Everything that the services of one node share.
#[derive(Debug)]
pub struct Node {
    /// The node's id.
    pub id: NodeId,
    /// Which node of which cluster this is.
    pub bootstrap: BootstrapFile,
    /// This node's part in Raft.
    pub consensus: Consensus,
    /// The replicated state, as far as this node has applied the log.
    pub state: SharedState,
    /// The node's private signing keys.
    pub keys: Keys,
    /// The node's side of TLS with its peers. The simulation has none.
    pub peer_tls: Option<PeerTls>,
    /// The latest denied calls.
    pub denials: Denials,
    /// Request rates by principal.
    pub rates: Rates,
    pub(crate) workload_tokens: WorkloadTokens,
    /// How the fetches of JWT issuers' keys went.
    pub key_fetches: KeyFetches,
    /// What `/metrics` shows.
    pub metrics: Metrics,
    /// The source of spans.
    pub traces: Traces,
    /// The queue of commands for the next log entry.
    pub proposer: Proposer,
    /// Keeps a write from entering the log after the command that removes the write's credential.
    pub access_gate: AccessGate,
    /// Leadership checks for reads.
    pub reads: LeadershipChecks<()>,
    /// Leadership checks for keepalives, which also replicate the renewals.
    pub keepalives: LeadershipChecks<RenewalTimes>,
    /// The latest grant events.
    pub watches: Watches,
    /// This node's copy of the history of grants.
    pub history: Arc<NodeHistory>,
    /// Notifies keepalive streams of lost grants.
    pub notices: Notices,
    /// How many long calls of each kind the node serves at once.
    pub quotas: Quotas,
    /// Serializes reads of many rows, so that they cannot starve heartbeats.
    pub scans: Semaphore,
    pub(crate) leases: Mutex<Leases>,
    /// The sessions' renewal times. Code that needs both this lock and the state's lock must take
    /// this lock first.
    pub(crate) renewals: Mutex<RenewalTable>,
    pub(crate) renewal_streams: PeerStreams<NoteRequest, NoteResponse>,
    /// The peers to which this node is currently sending the whole table of renewals, or the lock
    /// delays.
    pub(crate) filling: Mutex<BTreeSet<NodeId>>,
    /// Held while ended sessions are being swept.
    pub(crate) sweeping: Arc<tokio::sync::Mutex<()>>,
    pub(crate) queues: Mutex<Queues>,
    pub(crate) delays: Mutex<LockDelays>,
    /// Held during a membership change, so that only one runs at a time.
    pub members: tokio::sync::Mutex<()>,
    /// The proof that the cluster's disks were rolled back, if there is one.
    pub(crate) rollback: Mutex<Option<String>>,
    /// This node's own leadership, once it serves.
    pub(crate) serving: watch::Sender<Option<Leadership>>,
    /// Cancelled when the node stops.
    pub stopping: CancellationToken,
    /// How long a task's highest attempt is kept after its last session.
    pub task_retention: epochd_machine::TaskRetention,
    pub(crate) program: &'static dyn Program,
    pub(crate) _lock: FolderLock,
}

impl Node {
    /// Commits a batch that the leader itself originates, bypassing the proposer's queue. The batch
    /// has no effect under any other leadership.
    pub(crate) async fn commit(
        &self,
        leadership: Leadership,
        commands: Vec<Command>,
    ) -> Result<Result<Vec<Outcome>, ForeignLeadership>, CommitError> {
        let wall_ms = self.known_ms();
        let batch = Batch {
            leadership,
            wall_ms,
            commands,
        };
        self.consensus.write(&batch.encoded()).await
    }

    /// Commits an empty batch. Returns a log index that no node had on disk before this call.
    pub async fn commit_probe(&self) -> Result<u64, ProposeError> {
        let leadership = self.serving().ok_or(ProposeError::NotLeader)?;
        match self.commit(leadership, Vec::new()).await {
            Ok(Ok(_)) => Ok(self.state.read().index()),
            Ok(Err(ForeignLeadership)) | Err(CommitError::NotLeader) => {
                Err(ProposeError::NotLeader)
            }
            Err(CommitError::Unknown) => Err(ProposeError::Unknown),
        }
    }

    /// A client for a peer's cosigning service.
    pub fn cosigner(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<VouchServiceClient<Channel>, ChannelError> {
        let channel = self.consensus.channel(peer, address, Traffic::Calls)?;
        Ok(VouchServiceClient::new(channel))
    }

    /// Finds a JWT in the cache, or checks it while holding no lock.
    pub fn workload_token(&self, text: &str) -> Arc<WorkloadToken> {
        if let Some(token) = self.workload_tokens.get(text) {
            return token;
        }
        let known = self.state.read().identity();
        let (token, is_accepted) = self.workload_tokens.check(text, &known);
        if is_accepted {
            self.metrics.jwts_verified.increment(1);
        }
        token
    }

    /// Returns the best guess of real time, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        clock::ms(self.consensus.time().likely)
    }

    /// Real time in milliseconds since 1970, if this node knows it.
    pub fn known_ms(&self) -> Option<u64> {
        self.consensus.time().known_ms()
    }

    /// This node's own leadership, once it serves.
    pub fn serving(&self) -> Option<Leadership> {
        *self.serving.borrow()
    }

    /// Whether the end of this session is to be logged as a stall.
    pub fn has_stalled(&self, session: SessionKey) -> bool {
        self.leases().has_stalled(session)
    }

    /// Locks the leader's leases.
    pub fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock()
    }

    /// Whether a later leader than `leadership` is serving, and has sent this node the renewals of
    /// all sessions.
    pub fn is_succeeded(&self, leadership: Leadership) -> bool {
        let renewals = self.renewals();
        renewals.leadership() > Some(leadership) && renewals.is_whole()
    }

    pub(crate) fn renewals(&self) -> MutexGuard<'_, RenewalTable> {
        self.renewals.lock()
    }

    /// Locks the leader's timers for queued acquires.
    pub fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock()
    }

    /// Returns the proof that the cluster's disks were rolled back, if this process has seen one.
    pub(crate) fn rollback(&self) -> Option<String> {
        self.rollback.lock().clone()
    }

    /// Raises the alarm that the cluster's disks were rolled back. Only the first proof is kept.
    pub fn prove_rollback(&self, why: String) {
        self.metrics.rollback_proven.set(1.0);
        let mut known = self.rollback.lock();
        if known.is_none() {
            tracing::error!(node = self.id, why, "the cluster's disks were rolled back");
            *known = Some(why);
        }
    }

    pub(crate) fn delays(&self) -> MutexGuard<'_, LockDelays> {
        self.delays.lock()
    }
}
