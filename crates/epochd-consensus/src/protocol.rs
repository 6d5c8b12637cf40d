//! Decides who may lead, vote and campaign.
//!
//! Invariant: the protocol is pure. Messages and the time go in, and decisions come out. Nothing
//! here reads a clock, takes a lock, or uses the disk or the network. So no decision waits for a
//! disk that hangs, and a test can drive each rule to the millisecond.
//!
//! [`Protocol`] is one struct whose methods are grouped by subject in the files below. This file
//! has its fields, and the status of each peer from its latest answer to a ping. Methods named
//! `on_…` report an event. Some queries take `&mut self`, because they act on a deadline that has
//! passed.

mod catch_up;
pub(crate) mod clocks;
pub(crate) mod election;
pub(crate) mod flushes;
mod following;
mod leading;
mod links;
mod pace;
pub(crate) mod rollback;
mod samples;
pub(crate) mod stuck;
#[cfg(test)]
mod tests;
mod time;
pub(crate) mod voters;
mod votes;

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::raft::PingResponse;
use epochd_machine::Leadership;

use self::catch_up::CatchUp;
use self::clocks::{ClockAgreement, Clocks};
use self::election::{ElectionTimer, Round};
use self::flushes::OwnDisk;
use self::leading::OwnLeadership;
use self::links::Links;
use self::rollback::{RollbackDetector, UntrustedPeer};
use self::samples::Samples;
use self::stuck::StuckDetector;
use self::voters::Voters;
use self::votes::OwnCampaign;
use crate::clock::Reading;
use crate::plant;
use crate::timing::{ANSWER_VALID_FOR, DEFER_FOR, IDLE_PING_AFTER, QUIET, Timing};
use crate::types::LogId;
use crate::wire::decode;

/// One process's part in the protocol. All times are by its boot clock.
#[derive(Debug)]
pub(crate) struct Protocol {
    me: NodeId,
    timing: Timing,
    /// The current time, as set by the last [`Self::advance`].
    now: Reading,
    quiet_until: Duration,
    clocks: Clocks,
    /// The clocks' agreement, as it was last logged.
    agreement: ClockAgreement,
    pub(crate) voters: Voters,
    pub(crate) disk: OwnDisk,
    pub(crate) rollback: RollbackDetector,
    /// Each peer's latest answer to a ping.
    peers: BTreeMap<NodeId, PeerStatus>,
    /// For each peer, the send time of the last ping that found it down. See [`Self::on_down`].
    found_down: BTreeMap<NodeId, Duration>,
    /// This node's latest leadership, which may have ended.
    leading: Option<OwnLeadership>,
    stuck: StuckDetector,
    catch_up: CatchUp,
    links: Links,
    campaign: Option<OwnCampaign>,
    election_timer: ElectionTimer,
    round: Round,
    /// The last leadership whose message this process has accepted.
    followed: Option<Leadership>,
    /// The last leadership whose end was announced.
    resigned: Option<Leadership>,
    /// The last candidate that this process has voted for.
    voted: Option<Leadership>,
    /// This node's campaigns since it last had a leader.
    campaigns: u32,
    /// When [`Self::campaign`] was last called.
    timer_checked: Option<Duration>,
    /// When this node began to leave elections to the voters that know the time. This matters only
    /// while this node does not know the time itself.
    defers_since: Duration,
    /// How long this node may lead without knowing the time before it steps down for a voter that does
    /// know it. The duration doubles each time, so that the cluster does not stay without a leader if
    /// those voters cannot win.
    yields_after: Duration,
}

/// A peer's latest answer to a ping.
#[derive(Debug, Clone, Copy)]
struct PeerStatus {
    /// When this node sent the ping.
    sent: Duration,
    arrived: Duration,
    has_leader: bool,
    knows_time: bool,
    quiet: bool,
    round_trips: Samples,
    /// The peer's flush time.
    flush: Duration,
    /// The flush time of the fastest quorum that the peer could lead if this node were left out.
    flush_without_me: Option<Duration>,
    slow_disk: bool,
    stuck: bool,
    last_log_id: Option<LogId>,
}

/// Why a peer cannot lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum CannotLead {
    #[error("it does not answer")]
    Silent,
    #[error("it has just started, or its clock has jumped")]
    Quiet,
    #[error("it has lost what it had acknowledged")]
    Lost,
    #[error("its clock is off, or it does not know the time")]
    Clock,
    #[error("its disk is much slower than those of the other voters")]
    SlowDisk,
    #[error("its entries or renewals do not reach a majority")]
    Stuck,
}

/// Why a message is not sent, or its answer does not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Forbidden {
    #[error("this node has just started, or its clock has jumped")]
    Quiet,
    #[error("this node has lost what it had acknowledged")]
    OwnLoss,
    #[error("this node has given up that leadership")]
    Silent,
    #[error(transparent)]
    Untrusted(#[from] UntrustedPeer),
}

impl Protocol {
    /// Creates the protocol of a new process. The quiet second counts from `begun`, the start of
    /// the process, so it overlaps with recovery.
    pub(crate) fn new(rollback: RollbackDetector, timing: Timing, begun: Duration) -> Self {
        let me = rollback.me();
        Self {
            me,
            timing,
            now: Reading::default(),
            quiet_until: plant!(NoQuietVotes, begun + QUIET => begun),
            clocks: Clocks::new(me),
            agreement: ClockAgreement::default(),
            voters: Voters::default(),
            disk: OwnDisk::default(),
            rollback,
            peers: BTreeMap::new(),
            found_down: BTreeMap::new(),
            leading: None,
            stuck: StuckDetector::default(),
            catch_up: CatchUp::default(),
            links: Links::default(),
            campaign: None,
            election_timer: ElectionTimer::Initial,
            round: Round::default(),
            followed: None,
            resigned: None,
            voted: None,
            campaigns: 0,
            timer_checked: None,
            defers_since: begun + QUIET,
            yields_after: DEFER_FOR,
        }
    }

    /// Checks that Raft messages may be sent to `peer`. Nothing is sent to or by a lost node, nor
    /// during the quiet second.
    pub(crate) fn check_may_send(&self, peer: NodeId) -> Result<(), Forbidden> {
        if self.is_quiet() {
            Err(Forbidden::Quiet)
        } else if self.rollback.own_loss().is_some() {
            Err(Forbidden::OwnLoss)
        } else if self.rollback.is_lost(peer) {
            Err(UntrustedPeer::Lost(peer).into())
        } else {
            Ok(())
        }
    }

    /// Handles the answer to a ping that was sent at `sent`.
    pub(crate) fn on_ping_answer(&mut self, answer: &PingResponse, sent: Duration) {
        let peer = answer.node;
        let arrived = self.now.boot;
        if answer.quiet {
            self.on_down(peer, sent);
        }
        let wall = Duration::from_millis(answer.wall_ms);
        self.clocks.record(peer, wall, sent, arrived);
        let known = self.peers.get(&peer).map(|status| status.round_trips);
        let last_log_id = answer.last_log_id.as_deref().map(decode);
        let last_log_id: Option<LogId> = last_log_id.and_then(Result::ok);
        let status = PeerStatus {
            sent,
            arrived,
            has_leader: answer.has_leader,
            knows_time: answer.knows_time,
            quiet: answer.quiet,
            round_trips: known.unwrap_or_default().with(self.since(sent)),
            flush: Duration::from_micros(answer.flush_us()),
            flush_without_me: answer.flush_without_you_us.map(Duration::from_micros),
            slow_disk: answer.slow_disk,
            stuck: answer.stuck,
            last_log_id,
        };
        self.peers.insert(peer, status);
        self.links.record(answer);
    }

    /// Whether to ping `peer` at this tick. Every other ping is skipped while the cluster is idle, that
    /// is, while both nodes have a leader and the same idle log, and the last ping was answered.
    pub(crate) fn is_ping_due(&mut self, peer: NodeId) -> bool {
        let is_idle = self.has_leader() && self.disk.flushes.is_idle(self.now.boot);
        let is_settled = |status: &PeerStatus| {
            self.since(status.sent) < IDLE_PING_AFTER
                && status.has_leader
                && !status.quiet
                && status.last_log_id == self.disk.last_log_id
        };
        !(is_idle && self.peers.get(&peer).is_some_and(is_settled))
    }

    /// Records that a ping sent at `sent` found the peer down: its port is closed, or it is in its
    /// quiet second. Either way it does not lead, and will not campaign soon.
    pub(crate) fn on_down(&mut self, peer: NodeId, sent: Duration) {
        self.found_down.insert(peer, sent);
    }

    /// Whether `peer` could lead now, judged by an answer that arrived at `asked` or later.
    pub(crate) fn could_lead(&self, peer: NodeId, asked: Duration) -> Result<(), CannotLead> {
        match self.answer_since(peer, asked) {
            None => Err(CannotLead::Silent),
            Some(answer) if answer.quiet => Err(CannotLead::Quiet),
            Some(_) if self.rollback.is_lost(peer) => Err(CannotLead::Lost),
            Some(answer) if !answer.knows_time => Err(CannotLead::Clock),
            Some(answer) if answer.stuck => Err(CannotLead::Stuck),
            Some(answer) if answer.slow_disk => Err(CannotLead::SlowDisk),
            Some(_) => Ok(()),
        }
    }

    /// Whether a peer has answered a ping recently, and is not lost.
    pub(crate) fn is_reachable(&self, peer: NodeId) -> bool {
        self.answered_since(peer, self.valid_since())
    }

    /// Whether a peer has answered a ping since `since`, and is not lost.
    pub(crate) fn answered_since(&self, peer: NodeId, since: Duration) -> bool {
        self.answer_since(peer, since).is_some() && !self.rollback.is_lost(peer)
    }

    /// Whether a majority of the voters, this node included, is reachable and may vote.
    pub(crate) fn reaches_quorum(&self) -> bool {
        self.is_quorum(|voter| self.is_reachable(voter))
    }

    /// Returns the last log id on a peer's disk, according to its last answer.
    pub(crate) fn last_log_id_of(&self, peer: NodeId) -> Option<LogId> {
        self.peers.get(&peer)?.last_log_id
    }

    fn answer_since(&self, peer: NodeId, since: Duration) -> Option<&PeerStatus> {
        self.peers
            .get(&peer)
            .filter(|status| status.arrived >= since)
    }

    /// The other voters that are reachable and not lost.
    fn reachable_voters(&self) -> impl Iterator<Item = (NodeId, &PeerStatus)> {
        let peers = self.peers.iter().map(|(peer, status)| (*peer, status));
        peers.filter(|(peer, _)| self.voters.contains(*peer) && self.is_reachable(*peer))
    }

    /// Whether this node and the voters for which `counts` is true form a majority.
    fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.voters
            .has_majority(|voter| voter == self.me || counts(voter))
    }

    fn since(&self, at: Duration) -> Duration {
        self.now.boot.saturating_sub(at)
    }

    /// The earliest arrival time at which a peer's answer is still valid.
    fn valid_since(&self) -> Duration {
        self.now.boot.saturating_sub(ANSWER_VALID_FOR)
    }
}
