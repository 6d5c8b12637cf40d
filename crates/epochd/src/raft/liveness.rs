//! What this node knows about its peers from pings and Raft messages, and what it may do as a
//! result. This file has the peers' reports. `leading` decides when the node may campaign and lead,
//! `time` has the quiet second and the clocks, and `followers` a leader's replication progress.

mod followers;
mod leading;
#[cfg(test)]
mod tests;
mod time;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::Readable;
use epoch_proto::raft::{Disk, PingResponse, TlsValidity};

use self::leading::OwnLeadership;
use super::clocks::{ClockAgreement, Clocks};
use super::rollback_detection::RollbackDetector;
use super::voters::Voters;
use crate::clock;

/// For this long after its start or a wall-clock jump, a process does not grant, campaign, vote or
/// acknowledge appends. If its disk was rolled back, every leader that relied on its old
/// acknowledgements has stopped leading by then.
pub(crate) const QUIET: Duration = Duration::from_secs(1);
/// A leader without a quorum's acknowledgement for this long sends nothing more in that leadership.
/// Must be well below [`QUIET`].
pub(crate) const SILENCE_AFTER: Duration = Duration::from_millis(600);
/// A follower reports a live leader for this long after accepting a message from it. A leader that
/// is found down is replaced after this time.
pub(super) const LEADER_LIVE: Duration = Duration::from_millis(300);
/// Callers are directed to a leader for this long after its last accepted message.
const LEADER_NAMED: Duration = Duration::from_secs(1);
/// A node that does not know the time defers to one that does for this long before it campaigns. As
/// a leader it stays at least this long, so that the other node can catch up with its log.
const DEFER_FOR: Duration = Duration::from_secs(3);
/// How long a peer's answer to a ping stays valid.
const ANSWER_VALID_FOR: Duration = Duration::from_millis(500);

/// Shared by the transport, the peer service, the proposer and the leader task.
#[derive(Debug, Clone)]
pub(crate) struct Liveness {
    inner: Arc<Mutex<LivenessState>>,
    detector: RollbackDetector,
}

#[derive(Debug, Default)]
struct LivenessState {
    me: NodeId,
    quiet_until: Duration,
    clocks: Clocks,
    /// As last logged.
    agreement: ClockAgreement,
    voters: Voters,
    /// Each peer's latest answer to a ping, and when it arrived.
    answers: BTreeMap<NodeId, (Duration, PingResponse)>,
    /// What each verified peer last reported in an introduction.
    reports: BTreeMap<NodeId, PeerReport>,
    leading: Option<OwnLeadership>,
    /// When a leader's message was last accepted.
    last_leader_message: Option<Duration>,
    /// The last leader whose message this process has accepted.
    followed: Option<NodeId>,
    /// The last vacancy in which this node campaigned, or voted for another.
    turn_used: Option<Vacancy>,
    /// When the last ping was sent that found a peer down.
    found_down: BTreeMap<NodeId, Duration>,
    /// When this node began to defer to voters that know the time. Matters only while it does not.
    defers_since: Duration,
    /// How long this node leads without knowing the time before it yields. Doubles with each yield,
    /// so that peers that cannot win do not keep the cluster without a leader.
    leads_for: Duration,
    /// Whether this node has a key that signs certificates now.
    signs: bool,
    /// What this node's listeners present.
    tls_certificates: Vec<TlsValidity>,
    /// Whether this node is writing a snapshot or checkpoint now.
    saving: bool,
    /// How many appends with entries, and snapshots, are in flight to each follower.
    sending: BTreeMap<NodeId, u32>,
    /// When each follower last accepted entries or a snapshot chunk from this leader.
    progressed: BTreeMap<NodeId, Duration>,
    /// The last send error for each follower since it last made progress.
    send_errors: BTreeMap<NodeId, String>,
    /// The followers that this node, as leader, finds stalled.
    stalled: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, Copy)]
struct PeerReport {
    at: Duration,
    /// Whether it is writing a snapshot or checkpoint.
    saving: bool,
    readable: Readable,
}

/// The boot time from which this node's election timer counts, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Vacancy {
    /// This process has followed no leader yet. Counts from the end of its quiet second.
    Start(Duration),
    /// Counts from the leader's last message.
    Silence(Duration),
}

/// Why a peer cannot lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CannotLead {
    #[error("it does not answer")]
    Silent,
    #[error("it has just started, or its clock has jumped")]
    Quiet,
    #[error("it has lost what it had acknowledged")]
    Lost,
    #[error("its clock is off, or it does not know the time")]
    Clock,
}

impl Liveness {
    /// The quiet second counts from `begun`, the start of the process, so it overlaps with
    /// recovery.
    pub(crate) fn new(me: NodeId, detector: RollbackDetector, begun: Duration) -> Self {
        let inner = LivenessState {
            me,
            quiet_until: begun + QUIET,
            clocks: Clocks::new(me),
            defers_since: begun + QUIET,
            leads_for: DEFER_FOR,
            ..LivenessState::default()
        };
        Self {
            inner: Arc::new(Mutex::new(inner)),
            detector,
        }
    }

    fn lock(&self) -> MutexGuard<'_, LivenessState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn detector(&self) -> &RollbackDetector {
        &self.detector
    }

    /// Why this node is lost, if its disk was wiped or rolled back.
    pub(crate) fn own_loss(&self) -> Option<String> {
        self.detector.own_loss()
    }

    /// Whether a peer has lost what it had acknowledged.
    pub(crate) fn is_lost(&self, peer: NodeId) -> bool {
        self.detector.is_lost(peer)
    }

    pub(crate) fn set_voters(&self, voters: Voters) {
        self.lock().voters = voters;
    }

    pub(crate) fn voters(&self) -> Voters {
        self.lock().voters.clone()
    }

    /// Records whether this node has a key that signs certificates now.
    pub(crate) fn set_signs(&self, signs: bool) {
        self.lock().signs = signs;
    }

    pub(crate) fn signs(&self) -> bool {
        self.lock().signs
    }

    /// Whether a peer with such a key has answered a ping since the boot time `since`.
    pub(crate) fn a_peer_signs(&self, since: Duration) -> bool {
        let inner = self.lock();
        let mut answers = inner.answers_since(since);
        answers.any(|answer| !answer.cannot_sign && !self.is_lost(answer.node))
    }

    /// Records whether this node is writing a snapshot or checkpoint. Its peers postpone theirs.
    pub(crate) fn set_saving(&self, saving: bool) {
        self.lock().saving = saving;
    }

    pub(crate) fn is_saving(&self) -> bool {
        self.lock().saving
    }

    /// Records what a verified peer reports in an introduction.
    pub(crate) fn record_report(&self, peer: NodeId, saving: bool, readable: Readable) {
        let at = clock::boot();
        let report = PeerReport {
            at,
            saving,
            readable,
        };
        self.lock().reports.insert(peer, report);
    }

    fn recent_report(&self, peer: NodeId) -> Option<PeerReport> {
        let report = self.lock().reports.get(&peer).copied();
        report.filter(|report| report.at >= recently())
    }

    /// Whether any peer has recently reported that it is writing a snapshot or checkpoint.
    pub(crate) fn a_peer_is_saving(&self) -> bool {
        let peers: Vec<_> = self.lock().reports.keys().copied().collect();
        peers.into_iter().any(|peer| self.is_peer_saving(peer))
    }

    /// Whether `peer` has recently reported that it is writing a snapshot or checkpoint.
    pub(crate) fn is_peer_saving(&self, peer: NodeId) -> bool {
        self.recent_report(peer).is_some_and(|report| report.saving)
    }

    /// Whether `peer` could lead now, judged by an answer that arrived at `asked` or later.
    pub(crate) fn could_lead(&self, peer: NodeId, asked: Duration) -> Result<(), CannotLead> {
        match self.lock().answer_since(peer, asked) {
            None => Err(CannotLead::Silent),
            Some(answer) if answer.quiet => Err(CannotLead::Quiet),
            Some(_) if self.detector.is_lost(peer) => Err(CannotLead::Lost),
            Some(answer) if !answer.knows_time => Err(CannotLead::Clock),
            Some(_) => Ok(()),
        }
    }

    /// The formats that a node can read, if it has reported them recently. It need not be a member.
    pub(crate) fn readable_by(&self, node: NodeId) -> Option<Readable> {
        if node == self.detector.me() {
            return Some(epoch_store::readable());
        }
        Some(self.recent_report(node)?.readable)
    }

    /// Records a peer's answer to a ping.
    pub(crate) fn record_answer(&self, answer: PingResponse) {
        let (peer, at) = (answer.node, clock::boot());
        self.lock().answers.insert(peer, (at, answer));
    }

    /// Whether a peer has answered a ping recently, and is not lost.
    pub(crate) fn is_reachable(&self, peer: NodeId) -> bool {
        self.answered_since(peer, recently())
    }

    /// Whether a peer has answered a ping since the boot time `since`, and is not lost.
    pub(crate) fn answered_since(&self, peer: NodeId, since: Duration) -> bool {
        self.lock().answer_since(peer, since).is_some() && !self.is_lost(peer)
    }

    /// The state of a peer's disk, as it last reported it.
    pub(crate) fn disk_of(&self, peer: NodeId) -> Option<Disk> {
        Some(self.lock().answers.get(&peer)?.1.disk())
    }

    pub(crate) fn set_tls_certificates(&self, in_use: Vec<TlsValidity>) {
        self.lock().tls_certificates = in_use;
    }

    /// What this node's listeners present, or a peer's by its last answer.
    pub(crate) fn tls_certificates(&self, node: NodeId) -> Vec<TlsValidity> {
        let inner = self.lock();
        match inner.answers.get(&node) {
            _ if node == inner.me => inner.tls_certificates.clone(),
            Some((_, answer)) => answer.tls_certificates.clone(),
            None => Vec::new(),
        }
    }

    /// The process that sent a peer's last answer.
    pub(crate) fn process_of(&self, peer: NodeId) -> Option<u64> {
        Some(self.lock().answers.get(&peer)?.1.process)
    }

    /// Whether a majority of the voters, this node included, is reachable and may vote.
    pub(crate) fn reaches_quorum(&self) -> bool {
        let me = self.detector.me();
        self.voters()
            .has_majority(|voter| voter == me || self.is_reachable(voter))
    }

    /// Records that a leader's message was accepted.
    pub(crate) fn record_leader_message(&self, leader: NodeId) {
        let now = clock::boot();
        let mut inner = self.lock();
        inner.last_leader_message = Some(now);
        inner.followed = Some(leader);
        inner.defers_since = now;
    }

    /// The leader has announced that it stepped down: its earlier messages no longer count.
    pub(crate) fn record_resignation(&self) {
        self.lock().last_leader_message = None;
    }

    /// Where the election timer counts from. `None` if the last leader has resigned, and so named
    /// its successor.
    pub(super) fn vacancy(&self) -> Option<Vacancy> {
        self.lock().vacancy()
    }

    /// Ends this node's turn in the present vacancy.
    pub(super) fn use_turn(&self) {
        let mut inner = self.lock();
        inner.turn_used = inner.vacancy();
    }

    /// Whether this node has neither campaigned nor voted in the present vacancy.
    pub(super) fn has_turn(&self) -> bool {
        let inner = self.lock();
        inner.turn_used != inner.vacancy()
    }

    /// Records that a ping, sent at this boot time, found the peer down: its port is closed, or it
    /// is in its quiet second. Either way it does not lead, and will not campaign soon.
    pub(super) fn record_down(&self, peer: NodeId, sent: Duration) {
        self.lock().found_down.insert(peer, sent);
    }

    /// Whether the last leader was found down after its last message.
    pub(super) fn is_leader_down(&self) -> bool {
        let inner = self.lock();
        inner.followed.is_some_and(|leader| inner.is_down(leader))
    }

    /// Whether a leader's message was accepted recently.
    pub(crate) fn has_leader(&self) -> bool {
        self.leader_message_within(LEADER_LIVE)
    }

    /// Whether callers may still be directed to the leader.
    pub(crate) fn may_name_leader(&self) -> bool {
        self.leader_message_within(LEADER_NAMED)
    }

    fn leader_message_within(&self, time: Duration) -> bool {
        let now = clock::boot();
        let last_leader_message = self.lock().last_leader_message;
        last_leader_message.is_some_and(|at| now.saturating_sub(at) <= time)
    }
}

impl LivenessState {
    fn vacancy(&self) -> Option<Vacancy> {
        match self.followed {
            Some(_) => self.last_leader_message.map(Vacancy::Silence),
            None => Some(Vacancy::Start(self.quiet_until)),
        }
    }

    /// Whether `peer` was found down after the last message of a leader.
    fn is_down(&self, peer: NodeId) -> bool {
        let times = self.found_down.get(&peer).zip(self.last_leader_message);
        times.is_some_and(|(found, heard)| *found > heard)
    }

    fn answer_since(&self, peer: NodeId, since: Duration) -> Option<&PingResponse> {
        let (at, answer) = self.answers.get(&peer)?;
        (*at >= since).then_some(answer)
    }

    fn answers_since(&self, since: Duration) -> impl Iterator<Item = &PingResponse> {
        let recent = self.answers.values().filter(move |(at, _)| *at >= since);
        recent.map(|(_, answer)| answer)
    }
}

/// The boot time since which a peer's answer is still valid.
fn recently() -> Duration {
    clock::boot().saturating_sub(ANSWER_VALID_FOR)
}
