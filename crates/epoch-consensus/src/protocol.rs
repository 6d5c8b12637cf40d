//! Who may lead, vote and campaign. Messages and the time go in, and decisions come out: nothing
//! here reads a clock, does I/O or takes a lock.
//!
//! This file has what is known of the peers. `election` decides when this node campaigns, and
//! `votes` when it has won. `leading` and `stuck` decide for how long it leads, and `following` for how long it
//! keeps a leader. `pace` stretches the time-outs. `time` has the quiet second, `clocks` the estimate
//! of real time, and `rollback` finds peers that have lost data.

pub(crate) mod clocks;
pub(crate) mod election;
mod following;
mod leading;
pub(crate) mod pace;
pub(crate) mod rollback;
mod stuck;
#[cfg(test)]
mod tests;
mod time;
pub(crate) mod voters;
mod votes;

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::Leadership;
use epoch_proto::raft::PingResponse;

use self::clocks::{ClockAgreement, Clocks};
use self::election::{Round, Vacancy};
use self::leading::OwnLeadership;
use self::pace::{OwnDisk, Samples};
use self::rollback::{RollbackDetector, UntrustedPeer};
use self::stuck::Work;
use self::voters::Voters;
use self::votes::OwnCampaign;
use crate::clock::Reading;
use crate::plant;
use crate::timing::{ANSWER_VALID_FOR, DEFER_FOR, FLUSH_ASSUMED, IDLE_PING_AFTER, QUIET, Timing};
use crate::types::LogId;
use crate::wire::decode;

/// One process's part in the protocol. All times are by its boot clock.
#[derive(Debug)]
pub(crate) struct Protocol {
    me: NodeId,
    timing: Timing,
    /// As of the last [`Self::advance`].
    now: Reading,
    quiet_until: Duration,
    clocks: Clocks,
    /// As last logged.
    agreement: ClockAgreement,
    pub(crate) voters: Voters,
    pub(crate) disk: OwnDisk,
    pub(crate) rollback: RollbackDetector,
    /// Each peer's latest answer to a ping.
    peers: BTreeMap<NodeId, PeerStatus>,
    /// When the last ping was sent that found a peer down.
    found_down: BTreeMap<NodeId, Duration>,
    leading: Option<OwnLeadership>,
    work: Work,
    campaign: Option<OwnCampaign>,
    vacancy: Vacancy,
    round: Round,
    /// The last leadership whose message this process has accepted.
    followed: Option<Leadership>,
    /// The last leadership whose end was announced.
    resigned: Option<Leadership>,
    /// The last candidate that this process has voted for.
    voted: Option<Leadership>,
    /// This node's campaigns since it last had a leader.
    campaigns: u32,
    /// The last call of [`Self::campaign`].
    timer_checked: Option<Duration>,
    /// When this node began to defer to voters that know the time. Matters only while it does not.
    defers_since: Duration,
    /// How long this node leads without knowing the time before it yields. Doubles with each yield,
    /// so that peers that cannot win do not keep the cluster without a leader.
    leads_for: Duration,
}

#[derive(Debug, Clone, Copy)]
struct PeerStatus {
    sent: Duration,
    arrived: Duration,
    /// Its log has more than the first entry. An older node reports a mere vote the same way.
    has_history: bool,
    has_leader: bool,
    knows_time: bool,
    quiet: bool,
    round_trips: Samples,
    /// `None` for an older node.
    flush: Option<Duration>,
    /// See [`Protocol::flush_without`].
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
    /// The quiet second counts from `begun`, the start of the process, so it overlaps with
    /// recovery.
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
            work: Work::default(),
            campaign: None,
            vacancy: Vacancy::Start,
            round: Round::default(),
            followed: None,
            resigned: None,
            voted: None,
            campaigns: 0,
            timer_checked: None,
            defers_since: begun + QUIET,
            leads_for: DEFER_FOR,
        }
    }

    /// Nothing is sent to or by a lost node, nor in the quiet second.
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
    pub(crate) fn on_answer(&mut self, answer: &PingResponse, sent: Duration) {
        let (peer, arrived) = (answer.node, self.now.boot);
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
            has_history: last_log_id > Some(LogId::default())
                || answer.initialized && answer.flush_us.is_none(),
            has_leader: answer.has_leader,
            knows_time: answer.knows_time,
            quiet: answer.quiet,
            round_trips: known.unwrap_or_default().with(self.since(sent)),
            flush: answer.flush_us.map(Duration::from_micros),
            flush_without_me: match answer.flush_us {
                Some(_) => answer.flush_without_you_us.map(Duration::from_micros),
                None => Some(FLUSH_ASSUMED),
            },
            slow_disk: answer.slow_disk,
            stuck: answer.stuck,
            last_log_id,
        };
        self.peers.insert(peer, status);
    }

    /// False if a ping would tell neither node anything new: both have a leader and the same idle
    /// log, and the last ping is answered.
    pub(crate) fn is_ping_due(&mut self, peer: NodeId) -> bool {
        let is_idle = self.has_leader() && self.disk.flushes.is_idle(self.now.boot);
        let is_settled = |it: &PeerStatus| {
            self.since(it.sent) < IDLE_PING_AFTER
                && it.has_leader
                && !it.quiet
                && it.last_log_id == self.disk.last_log_id
        };
        !(is_idle && self.peers.get(&peer).is_some_and(is_settled))
    }

    /// A ping that was sent at `sent` found the peer down: its port is closed, or it is in its quiet
    /// second. Either way it does not lead, and will not campaign soon.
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
        self.answered_since(peer, self.recently())
    }

    /// Whether a peer has answered a ping since `since`, and is not lost.
    pub(crate) fn answered_since(&self, peer: NodeId, since: Duration) -> bool {
        self.answer_since(peer, since).is_some() && !self.rollback.is_lost(peer)
    }

    /// Whether a majority of the voters, this node included, is reachable and may vote.
    pub(crate) fn reaches_quorum(&self) -> bool {
        self.is_quorum(|voter| self.is_reachable(voter))
    }

    /// The last log id on a peer's disk, by its last answer.
    pub(crate) fn last_log_id_of(&self, peer: NodeId) -> Option<LogId> {
        self.peers.get(&peer)?.last_log_id
    }

    /// Whether `peer` accepts entries that are not on its leader's disk yet.
    pub(crate) fn accepts_unflushed(&self, peer: NodeId) -> bool {
        let answer = self.answer_since(peer, self.recently());
        answer.is_some_and(|it| it.flush.is_some())
    }

    fn answer_since(&self, peer: NodeId, since: Duration) -> Option<&PeerStatus> {
        self.peers.get(&peer).filter(|it| it.arrived >= since)
    }

    /// The other voters that are reachable and not lost.
    fn able_voters(&self) -> impl Iterator<Item = (NodeId, &PeerStatus)> {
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

    /// The time since which a peer's answer is still valid.
    fn recently(&self) -> Duration {
        self.now.boot.saturating_sub(ANSWER_VALID_FOR)
    }
}
