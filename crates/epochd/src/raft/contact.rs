//! Who has been heard, what time it is, and whether this node may speak: the quiet second, the
//! silence of a leader without a quorum or with a clock that is off, and the leave to campaign.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::{Leadership, Readable};
use epoch_proto::raft::Disk;

use super::clocks::{APART_MAX, Clocks, Standing, Time};
use super::memory::Memory;
use super::voters::Voters;
use crate::clock::{self, Reading};

/// For so long after its start, and after a jump of its wall clock, a process neither grants,
/// campaigns, votes nor acknowledges appends. A node brought back on a rolled-back disk thereby lets every leadership that could
/// still count on its old acknowledgements fall silent first.
pub(crate) const QUIET: Duration = Duration::from_secs(1);
/// A leader that no quorum has acknowledged for so long says nothing more in that leadership. Must
/// be well below [`QUIET`].
pub(crate) const SILENCE_AFTER: Duration = Duration::from_millis(600);
/// A follower that has accepted a leader's message this lately has a leader. Below the shortest
/// time in which the consensus library gives a leader up, so that failover does not wait for it.
const LEADER_LIVE: Duration = Duration::from_millis(300);
/// A leader from whom nothing has been accepted for so long is not named to anybody any more.
const LEADER_NAMED: Duration = Duration::from_secs(1);
/// A node that does not know the time leaves it to one that does to campaign and lead, for so long.
/// So long it also leads at least: the other one has its log then.
const LEFT_TO_OTHERS: Duration = Duration::from_secs(3);
/// A peer counts as heard for so long after its last answer to a ping.
const HEARD_FOR: Duration = Duration::from_millis(500);

/// Shared by transport, peer service, proposer and the leadership task.
#[derive(Debug, Clone)]
pub(crate) struct Contact {
    inner: Arc<Mutex<Inner>>,
    memory: Memory,
}

#[derive(Debug)]
struct Inner {
    me: NodeId,
    quiet_until: Duration,
    clocks: Clocks,
    /// As last reported.
    standing: Standing,
    voters: Voters,
    heard: BTreeMap<NodeId, Peer>,
    leading: Option<Leading>,
    /// When a leader's message was last accepted.
    followed: Option<Duration>,
    /// Since when others that know the time could lead, if this node does not know it.
    left_since: Duration,
    /// For how long it leads all the same before it makes room once more: others that cannot lead
    /// must not keep it from that.
    leads_for: Duration,
    /// Whether this node has a key that signs certificates now.
    signs: bool,
    /// Whether this node is writing a snapshot or checkpoint now.
    tending: bool,
    /// How many appends with entries, and snapshots, are on their way to each follower.
    sending: BTreeMap<NodeId, u32>,
    /// When each follower has last taken in entries or a part of a snapshot from this leader.
    advanced: BTreeMap<NodeId, Duration>,
    /// Why each has not, if it could not be reached since.
    hindrances: BTreeMap<NodeId, String>,
    /// The followers that are behind and make no progress, by who says so.
    stalled: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// When each verified peer that does so has last said it.
    peers_tending: BTreeMap<NodeId, Duration>,
    /// The formats that each verified peer can read, and when it has last said so.
    peers_read: BTreeMap<NodeId, (Duration, Readable)>,
}

#[derive(Debug, Clone, Copy)]
struct Peer {
    at: Duration,
    initialized: bool,
    has_leader: bool,
    knows_time: bool,
    quiet: bool,
    signs: bool,
    disk: Disk,
}

/// What a peer says of itself.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answer {
    /// Whether it has a log already.
    pub(crate) initialized: bool,
    /// Whether it leads with a quorum behind it, or has just heard from such a leader.
    pub(crate) has_leader: bool,
    /// Whether it knows the time.
    pub(crate) knows_time: bool,
    /// Whether it is in its quiet second.
    pub(crate) quiet: bool,
    /// Whether it has a key that signs certificates now.
    pub(crate) signs: bool,
    /// What is on its disk.
    pub(crate) disk: Disk,
}

/// Why a peer cannot lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unfit {
    #[error("it does not answer")]
    Silent,
    #[error("it has just started, or its clock has jumped")]
    Quiet,
    #[error("it has lost what it had acknowledged")]
    Lost,
    #[error("its clock is off, or it does not know the time")]
    Clock,
}

/// What is to be told of this node's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClockReport {
    pub(crate) time: Time,
    /// By how many milliseconds each peer's clock is ahead of this node's, of those known.
    pub(crate) peers_ahead_ms: BTreeMap<NodeId, i64>,
}

/// One leadership of this node.
#[derive(Debug)]
struct Leading {
    leadership: Leadership,
    begun: Duration,
    /// When the latest message that each voter has acknowledged was sent.
    acknowledged: BTreeMap<NodeId, Duration>,
    silent: bool,
}

impl Contact {
    /// The quiet second counts from when the process `begun`: reading the disk is a part of it.
    pub(crate) fn new(me: NodeId, memory: Memory, begun: Duration) -> Self {
        let inner = Inner {
            me,
            quiet_until: begun + QUIET,
            clocks: Clocks::new(me),
            standing: Standing::Agrees,
            voters: Voters::default(),
            heard: BTreeMap::new(),
            leading: None,
            followed: None,
            left_since: begun + QUIET,
            leads_for: LEFT_TO_OTHERS,
            signs: false,
            tending: false,
            sending: BTreeMap::new(),
            advanced: BTreeMap::new(),
            hindrances: BTreeMap::new(),
            stalled: BTreeMap::new(),
            peers_tending: BTreeMap::new(),
            peers_read: BTreeMap::new(),
        };
        Self {
            inner: Arc::new(Mutex::new(inner)),
            memory,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What is remembered of the peers.
    pub(crate) fn memory(&self) -> &Memory {
        &self.memory
    }

    /// Why this node has no say any more, if its disk was wiped or rolled back.
    pub(crate) fn own_loss(&self) -> Option<String> {
        self.memory.own_loss()
    }

    /// The voters now.
    pub(crate) fn set_voters(&self, voters: Voters) {
        self.lock().voters = voters;
    }

    /// The voters, as last set.
    pub(crate) fn voters(&self) -> Voters {
        self.lock().voters.clone()
    }

    /// Whether this node has a key that signs certificates now.
    pub(crate) fn set_signs(&self, signs: bool) {
        self.lock().signs = signs;
    }

    /// As last set.
    pub(crate) fn signs(&self) -> bool {
        self.lock().signs
    }

    /// Whether a peer that has answered a ping since a time of [`clock::boot`] has such a key.
    pub(crate) fn a_peer_signs(&self, since: Duration) -> bool {
        let heard = self.lock().heard.clone();
        let mut signing = heard.iter().filter(|(_, peer)| peer.signs);
        signing.any(|(id, peer)| peer.at >= since && !self.memory.is_lost(*id))
    }

    /// Whether this node is writing a snapshot or checkpoint: its peers then put theirs off.
    pub(crate) fn set_tending(&self, tending: bool) {
        self.lock().tending = tending;
    }

    /// As last set.
    pub(crate) fn is_tending(&self) -> bool {
        self.lock().tending
    }

    /// A peer has said whether it is writing a snapshot or checkpoint.
    pub(crate) fn heard_tending(&self, peer: NodeId, tending: bool) {
        let mut inner = self.lock();
        if tending {
            inner.peers_tending.insert(peer, clock::boot());
        } else {
            inner.peers_tending.remove(&peer);
        }
    }

    /// Whether a peer has lately said that it is writing a snapshot or checkpoint.
    pub(crate) fn a_peer_is_tending(&self) -> bool {
        let peers: Vec<_> = self.lock().peers_tending.keys().copied().collect();
        peers.into_iter().any(|peer| self.is_tending_peer(peer))
    }

    /// Whether this peer has.
    pub(crate) fn is_tending_peer(&self, peer: NodeId) -> bool {
        let now = clock::boot();
        let said = self.lock().peers_tending.get(&peer).copied();
        said.is_some_and(|at| now.saturating_sub(at) <= HEARD_FOR)
    }

    /// Whether a peer that was asked at `asked` could lead now.
    pub(crate) fn could_lead(&self, peer: NodeId, asked: Duration) -> Result<(), Unfit> {
        let heard = self.lock().heard.get(&peer).copied();
        match heard.filter(|heard| heard.at >= asked) {
            None => Err(Unfit::Silent),
            Some(heard) if heard.quiet => Err(Unfit::Quiet),
            Some(_) if self.memory.is_lost(peer) => Err(Unfit::Lost),
            Some(heard) if !heard.knows_time => Err(Unfit::Clock),
            Some(_) => Ok(()),
        }
    }

    /// A peer has said which formats it can read.
    pub(crate) fn heard_readable(&self, peer: NodeId, readable: Readable) {
        let said = (clock::boot(), readable);
        self.lock().peers_read.insert(peer, said);
    }

    /// The formats that a node can read, if it has said so lately.
    pub(crate) fn readable_by(&self, node: NodeId) -> Option<Readable> {
        let now = clock::boot();
        let inner = self.lock();
        if node == inner.me {
            return Some(epoch_store::readable());
        }
        let (at, readable) = inner.peers_read.get(&node)?;
        (now.saturating_sub(*at) <= HEARD_FOR).then_some(*readable)
    }

    /// How much of the quiet second is left; `None` when it is over.
    pub(crate) fn quiet_left(&self) -> Option<Duration> {
        let mut inner = self.lock();
        let now = inner.look();
        let left = inner.quiet_until.saturating_sub(now.boot);
        (!left.is_zero()).then_some(left)
    }

    /// Keeps this node quiet for a second from now on: its machine may have been rolled back, so
    /// that it knows nothing of the time either.
    pub(crate) fn fall_quiet(&self) {
        let mut inner = self.lock();
        inner.clocks.forget();
        inner.keep_quiet(clock::boot());
    }

    /// A peer's clock said `wall`, between two times of [`clock::boot`].
    pub(crate) fn heard_clock(
        &self,
        peer: NodeId,
        wall: Duration,
        asked: Duration,
        told: Duration,
    ) {
        self.lock().clocks.heard(peer, wall, asked, told);
    }

    /// What the time is.
    pub(crate) fn time(&self) -> Time {
        let mut inner = self.lock();
        let now = inner.look();
        inner.time(now)
    }

    /// What to stamp a batch with, in milliseconds since 1970: `None` when the time is not known.
    pub(crate) fn known_ms(&self) -> Option<u64> {
        self.time().known.map(clock::ms)
    }

    /// Whether this node knows the time, and its clock is not off: as the leader it would give epochs.
    pub(crate) fn could_lead_by_its_clock(&self) -> bool {
        let time = self.time();
        time.known.is_some() && time.standing != Standing::Off
    }

    /// The time as well as can be told, in milliseconds since 1970.
    pub(crate) fn likely_ms(&self) -> u64 {
        clock::ms(self.time().likely)
    }

    /// What is to be told of this node's clock.
    pub(crate) fn clock_report(&self) -> ClockReport {
        let mut inner = self.lock();
        let now = inner.look();
        ClockReport {
            time: inner.time(now),
            peers_ahead_ms: inner.clocks.ahead_ms(now),
        }
    }

    /// A peer has answered a ping.
    pub(crate) fn heard(&self, peer: NodeId, answer: Answer) {
        let answered = Peer {
            at: clock::boot(),
            initialized: answer.initialized,
            has_leader: answer.has_leader,
            knows_time: answer.knows_time,
            quiet: answer.quiet,
            signs: answer.signs,
            disk: answer.disk,
        };
        self.lock().heard.insert(peer, answered);
    }

    /// Whether a peer has answered a ping lately, and has not lost what it had acknowledged.
    pub(crate) fn hears(&self, peer: NodeId) -> bool {
        self.has_heard(peer, clock::boot().saturating_sub(HEARD_FOR))
    }

    /// The same since a time of [`clock::boot`].
    pub(crate) fn has_heard(&self, peer: NodeId, since: Duration) -> bool {
        let heard = self.lock().heard.get(&peer).copied();
        heard.is_some_and(|peer| peer.at >= since) && !self.memory.is_lost(peer)
    }

    /// What a peer last said of its own disk.
    pub(crate) fn disk_of(&self, peer: NodeId) -> Option<Disk> {
        self.lock().heard.get(&peer).map(|peer| peer.disk)
    }

    /// Whether a majority of the voters, this node included, has answered lately and can vote.
    pub(crate) fn hears_quorum(&self) -> bool {
        let me = self.memory.me();
        self.voters()
            .has_majority(|voter| voter == me || self.hears(voter))
    }

    /// A leader's message has been accepted.
    pub(crate) fn follows(&self) {
        let now = clock::boot();
        let mut inner = self.lock();
        inner.followed = Some(now);
        inner.left_since = now;
    }

    /// The leader has said that it leads no more: no other sign of it counts.
    pub(crate) fn leader_resigned(&self) {
        self.lock().followed = None;
    }

    /// When a leader's message was last accepted; `None` where that leader has resigned since.
    pub(crate) fn followed(&self) -> Option<Duration> {
        self.lock().followed
    }

    /// How many voters with a lower id could campaign as well.
    pub(crate) fn rivals(&self) -> usize {
        let now = clock::boot();
        let inner = self.lock();
        let lower = inner.heard.range(..inner.me).filter(|(id, peer)| {
            inner.voters.contains(**id)
                && now.saturating_sub(peer.at) <= HEARD_FOR
                && !self.memory.is_lost(**id)
        });
        lower.count()
    }

    /// Whether a leader's message has been accepted lately: the leader lives.
    pub(crate) fn has_leader(&self) -> bool {
        self.followed_within(LEADER_LIVE)
    }

    /// Whether callers may still be sent to the leader.
    pub(crate) fn may_name_leader(&self) -> bool {
        self.followed_within(LEADER_NAMED)
    }

    fn followed_within(&self, time: Duration) -> bool {
        let now = clock::boot();
        let followed = self.lock().followed;
        followed.is_some_and(|at| now.saturating_sub(at) <= time)
    }

    /// Whether this node may campaign: its quiet second is over, its clock is not off, and a quorum
    /// of the voters, this node included, has been heard lately and has no leader. Any other
    /// campaign is lost, and its higher term would depose the leader as soon as the two can talk.
    /// Nodes that have lost what they had acknowledged neither campaign nor count. One that does
    /// not know the time could give no epoch: it leaves it to those that do for a while.
    pub(crate) fn may_campaign(&self) -> bool {
        let mut inner = self.lock();
        let reading = inner.look();
        let now = reading.boot;
        let time = inner.time(reading);
        let left_to_others = time.known.is_none()
            && now < inner.left_since + LEFT_TO_OTHERS
            && inner.others_know_time(now, &self.memory);
        now >= inner.quiet_until
            && time.standing != Standing::Off
            && !left_to_others
            && !self.memory.is_own_loss()
            && inner.is_quorum(|voter| {
                inner.heard.get(voter).is_some_and(|peer| {
                    !peer.has_leader && now.saturating_sub(peer.at) <= HEARD_FOR
                }) && !self.memory.is_lost(*voter)
            })
    }

    /// Whether it falls to this node to begin the cluster's log: no peer has one, and none with a
    /// lower id is there. Two that begin it at once are safe, but one election more.
    pub(crate) fn may_initialize(&self) -> bool {
        let now = clock::boot();
        let inner = self.lock();
        !inner.heard.iter().any(|(id, peer)| {
            peer.initialized || *id < inner.me && now.saturating_sub(peer.at) <= HEARD_FOR
        })
    }

    /// Whether this node may say anything under `leadership`, which is its own. The first call
    /// for a leadership begins it; once silent, a leadership stays silent.
    pub(crate) fn may_speak(&self, leadership: Leadership) -> bool {
        let mut inner = self.lock();
        let reading = inner.look();
        let now = reading.boot;
        if now < inner.quiet_until || self.memory.is_own_loss() {
            return false;
        }
        let time = inner.time(reading);
        match &inner.leading {
            Some(leading) if leading.leadership >= leadership => {
                if leading.leadership != leadership || leading.silent {
                    return false;
                }
            }
            Some(_) | None => {
                inner.leading = Some(Leading {
                    leadership,
                    begun: now,
                    acknowledged: BTreeMap::new(),
                    silent: false,
                });
            }
        }
        let lost = inner.leading.as_ref().is_some_and(|leading| {
            let since = now.saturating_sub(SILENCE_AFTER);
            leading.begun < since
                && !inner.is_quorum(|voter| {
                    leading
                        .acknowledged
                        .get(voter)
                        .is_some_and(|sent| *sent >= since)
                })
        });
        let is_past_its_time = time.known.is_none()
            && inner
                .leading
                .as_ref()
                .is_some_and(|leading| leading.begun + inner.leads_for <= now)
            && inner.others_know_time(now, &self.memory);
        let why = if lost {
            "no quorum has acknowledged it lately"
        } else if time.standing == Standing::Off {
            "its clock is off"
        } else if is_past_its_time {
            inner.leads_for *= 2;
            "it does not know the time, and another node does"
        } else {
            return true;
        };
        tracing::warn!(term = leadership.term, "this leader falls silent: {why}");
        if let Some(leading) = &mut inner.leading {
            leading.silent = true;
        }
        inner.left_since = now;
        false
    }

    /// A voter has acknowledged what was sent to it under `leadership` at `sent`.
    pub(crate) fn acknowledged(&self, leadership: Leadership, voter: NodeId, sent: Duration) {
        if let Some(leading) = &mut self.lock().leading
            && leading.leadership == leadership
        {
            let latest = leading.acknowledged.entry(voter).or_insert(sent);
            *latest = (*latest).max(sent);
        }
    }

    /// Whether a node has acknowledged what was sent to it under `leadership` at `since` or later.
    pub(crate) fn has_acknowledged(
        &self,
        leadership: Leadership,
        node: NodeId,
        since: Duration,
    ) -> bool {
        let inner = self.lock();
        let leading = inner.leading.as_ref();
        let leading = leading.filter(|leading| leading.leadership == leadership);
        let sent = leading.and_then(|leading| leading.acknowledged.get(&node));
        sent.is_some_and(|sent| *sent >= since)
    }

    /// Entries or a snapshot are on their way to a follower, until the returned value is dropped.
    pub(crate) fn sending(&self, follower: NodeId) -> Sending {
        *self.lock().sending.entry(follower).or_default() += 1;
        Sending {
            contact: self.clone(),
            follower,
        }
    }

    /// Whether there are any.
    pub(crate) fn is_sending(&self, follower: NodeId) -> bool {
        let inner = self.lock();
        inner.sending.get(&follower).is_some_and(|count| *count > 0)
    }

    /// A follower has taken in entries, or a part of a snapshot.
    pub(crate) fn advanced(&self, follower: NodeId) {
        let mut inner = self.lock();
        inner.advanced.insert(follower, clock::boot());
        inner.hindrances.remove(&follower);
    }

    /// When it has last done so.
    pub(crate) fn last_advance_of(&self, follower: NodeId) -> Option<Duration> {
        self.lock().advanced.get(&follower).copied()
    }

    /// Why the last thing that was sent to a follower did not get there.
    pub(crate) fn hindered(&self, follower: NodeId, why: String) {
        self.lock().hindrances.insert(follower, why);
    }

    /// The same, since it has last advanced.
    pub(crate) fn hindrance(&self, follower: NodeId) -> Option<String> {
        self.lock().hindrances.get(&follower).cloned()
    }

    /// Which followers make no progress, as `by` says, which leads; none where it does not. Returns
    /// what it said before.
    pub(crate) fn set_stalled(&self, by: NodeId, followers: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let before = self.lock().stalled.insert(by, followers);
        before.unwrap_or_default()
    }

    /// What this node itself says.
    pub(crate) fn stalled_here(&self) -> Vec<NodeId> {
        let inner = self.lock();
        let followers = inner.stalled.get(&inner.me).into_iter().flatten();
        followers.copied().collect()
    }

    /// Whether a leader that has been heard lately says so of a follower.
    pub(crate) fn is_stalled(&self, follower: NodeId) -> bool {
        let now = clock::boot();
        let inner = self.lock();
        let lately = |by: &NodeId| {
            let heard = inner.heard.get(by);
            *by == inner.me || heard.is_some_and(|peer| now.saturating_sub(peer.at) <= HEARD_FOR)
        };
        let mut said = inner.stalled.iter().filter(|(by, _)| lately(by));
        said.any(|(_, followers)| followers.contains(&follower))
    }

    /// When a voter has last done so.
    pub(crate) fn last_advance(&self) -> Option<Duration> {
        let inner = self.lock();
        let advanced = inner.advanced.iter();
        let voters = advanced.filter(|(follower, _)| inner.voters.contains(**follower));
        voters.map(|(_, at)| *at).max()
    }
}

/// See [`Contact::sending`].
#[derive(Debug)]
pub(crate) struct Sending {
    contact: Contact,
    follower: NodeId,
}

impl Drop for Sending {
    fn drop(&mut self) {
        if let Some(count) = self.contact.lock().sending.get_mut(&self.follower) {
            *count = count.saturating_sub(1);
        }
    }
}

impl Inner {
    /// Reads the clocks. A wall clock that has jumped begins the quiet second anew.
    fn look(&mut self) -> Reading {
        let now = clock::read_both();
        if self.clocks.has_jumped(now) {
            self.keep_quiet(now.boot);
            tracing::warn!(
                node = self.me,
                "the wall clock has jumped: this node keeps quiet for {QUIET:?}"
            );
        }
        now
    }

    fn keep_quiet(&mut self, now: Duration) {
        self.quiet_until = now + QUIET;
        self.left_since = self.quiet_until;
    }

    /// Whether a voter that could lead says that it knows the time.
    fn others_know_time(&self, now: Duration, memory: &Memory) -> bool {
        self.heard.iter().any(|(id, peer)| {
            peer.knows_time
                && now.saturating_sub(peer.at) <= HEARD_FOR
                && self.voters.contains(*id)
                && !memory.is_lost(*id)
        })
    }

    fn time(&mut self, now: Reading) -> Time {
        let time = self.clocks.time(now, &self.voters);
        if time.known.is_some() {
            self.leads_for = LEFT_TO_OTHERS;
        }
        if time.standing != self.standing && now.boot >= self.quiet_until {
            self.standing = time.standing;
            let (node, known) = (self.me, time.known.is_some());
            match time.standing {
                Standing::Agrees => {
                    tracing::info!(node, "the clock agrees with those of a majority of voters");
                }
                Standing::Disagrees => tracing::warn!(
                    node,
                    known,
                    "the clocks of a majority cannot be confirmed: too few voters are reachable, or their \
                     clocks differ by more than {APART_MAX:?}"
                ),
                Standing::Off => tracing::error!(
                    node,
                    peers_ahead_ms = ?self.clocks.ahead_ms(now),
                    "this node's clock is off from those of a majority of voters by more than \
                     {APART_MAX:?}: it does not lead; set its clock right"
                ),
            }
        }
        time
    }

    fn is_quorum(&self, counts: impl Fn(&NodeId) -> bool) -> bool {
        self.voters
            .has_majority(|voter| voter == self.me || counts(&voter))
    }
}

#[cfg(test)]
mod tests;
