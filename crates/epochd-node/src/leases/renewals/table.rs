//! Each node keeps this table in memory, to store when each session was last renewed. The leader
//! has a table too.
//!
//! # Invariants
//!
//! - **Under one source, a renewal time only moves forward.** Updates can arrive late and out of
//!   order, and an old one must not undo a renewal that was acknowledged since.
//! - **After it has answered a new leader, the table refuses all earlier leaders,** like an acceptor
//!   after a promise in Paxos. Otherwise a deposed leader could still get a majority for a renewal
//!   that its successor never sees.
//! - **Only a whole table is offered to a new leader.** A node that still lacks pieces answers as
//!   if it had just restarted. Otherwise it would count toward the majority without the renewals
//!   that the leader relies on it for.
//!
//! If one of these broke, a new leader could recover too early a time, and expire a live session.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::{Leadership, SessionKey, StateEvent};

use super::answers::RecoveryAnswer;
use super::sequence::{CompleteSpan, ReceivedUpdates, UpdateSequence};
use super::source::{RenewalSource, RenewalTimes, SILENCE_MAX};
use crate::leases::pieces::{discard, piece_rows};

/// When an update was sent and when it arrived. The two clocks differ, so only intervals can be
/// compared.
#[derive(Debug, Clone, Copy)]
pub(super) struct Transit {
    /// When the update was sent, by the source's clock.
    pub(super) sent: Duration,
    /// When the update arrived, by this node's clock.
    pub(super) arrived: Duration,
}

/// What a follower did with an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UpdateResult {
    Stored,
    /// This node lacks the source's earlier updates, and needs the renewals of all sessions.
    WantsWhole,
    /// The update is refused, because this node knows of a later leadership.
    Superseded,
}

/// How much of the whole table a node has received in pieces.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Filling {
    /// The number of the update that announced the pieces. It serves to reject stale pieces. A
    /// piece that the leader prepared before this node restarted carries another number, and may
    /// lack later renewals.
    pub(super) begun_by: u64,
    /// The last session received.
    pub(super) after: Option<SessionKey>,
}

type RenewedBySession = BTreeMap<SessionKey, Duration>;

/// The renewal times that one node remembers, by its own `CLOCK_BOOTTIME`.
#[derive(Debug, Clone)]
pub(crate) struct RenewalTable {
    /// The source of the stored renewals. `None` if this process has stored nothing yet.
    source: Option<RenewalSource>,
    /// Updates from leaderships before this one are refused.
    promised: Option<Leadership>,
    /// The first leadership that this process won.
    first_elected: Option<Leadership>,
    /// When this process began.
    begun: Duration,
    /// When the source sent its latest message.
    source_alive: Duration,
    /// The latest update that was not delayed.
    timely: Option<Transit>,
    received: ReceivedUpdates,
    /// The latest renewal of each session that has reached this node. Network delay can only make a
    /// stored time later than the true one.
    renewed: RenewedBySession,
    /// `Some` while the table is still being received in pieces.
    filling: Option<Filling>,
    /// The previous leadership's table, kept until the current table is whole. A new leader already
    /// sends updates while it is still reading pages of the previous table.
    previous: Option<(RenewalSource, RenewedBySession)>,
}

impl RenewalTable {
    pub(crate) fn new(begun: Duration) -> Self {
        Self {
            source: None,
            promised: None,
            first_elected: None,
            begun,
            source_alive: begun,
            timely: None,
            received: ReceivedUpdates::default(),
            renewed: BTreeMap::new(),
            filling: None,
            previous: None,
        }
    }

    /// The leadership whose renewals these are.
    pub(crate) fn leadership(&self) -> Option<Leadership> {
        self.source.map(|source| source.leadership)
    }

    /// Records that this node has won an election.
    pub(crate) fn on_elected(&mut self, leadership: Leadership) {
        self.first_elected.get_or_insert(leadership);
    }

    /// Returns the latest of the `earlier` leaderships that may have served. `earlier` is ordered
    /// latest first.
    ///
    /// The winner of a contested election can be deposed before it serves, and its first batch can
    /// still commit later. So a leadership in the log may never have served. This process can tell
    /// only for the leaderships that it won itself: each of them became the table's source if it
    /// served.
    pub(super) fn last_to_serve(&self, earlier: &[Leadership]) -> Option<Leadership> {
        earlier.iter().copied().find(|&leadership| {
            let is_own = self
                .first_elected
                .is_some_and(|first| leadership.node == first.node && leadership >= first);
            let never_served = is_own && Some(leadership) > self.leadership();
            !never_served
        })
    }

    /// Makes this node the table's source, when it starts to serve. Each session's last renewal is
    /// then added by [`Self::fill_own`].
    pub(crate) fn lead(&mut self, source: RenewalSource) {
        // A leadership that has ended already must not replace what a later one has stored.
        if !self.is_superseded(source.leadership) {
            self.adopt(source);
            self.filling = Some(Filling::default());
        }
    }

    /// Stores the leader's own renewals. Returns false if this node no longer leads as `source`.
    pub(super) fn store_own(
        &mut self,
        source: RenewalSource,
        renewed: &[(SessionKey, Duration)],
        now: Duration,
    ) -> bool {
        let own = Some(source.leadership);
        if self.leadership() != own || self.promised != own {
            return false;
        }
        // Update the source, because the membership may have changed.
        self.source = Some(source);
        self.source_alive = now;
        self.merge(renewed);
        true
    }

    /// Stores a leader's update on a follower. A `whole` update has the renewals of all sessions.
    pub(super) fn store_update(
        &mut self,
        source: RenewalSource,
        sequence: UpdateSequence,
        whole: bool,
        renewed: &[(SessionKey, Duration)],
        transit: Transit,
    ) -> UpdateResult {
        if self.is_superseded(source.leadership) {
            return UpdateResult::Superseded;
        }
        // Adopt only a later source, so that a delayed update from an earlier membership cannot
        // replace newer data.
        if self.source < Some(source) {
            if !whole {
                return UpdateResult::WantsWhole;
            }
            self.adopt(source);
        }
        if whole && self.source == Some(source) {
            self.finish_filling();
        }
        self.track_source(transit);
        self.received.record(sequence, whole, transit.arrived);
        self.merge(renewed);
        UpdateResult::Stored
    }

    /// Starts an empty table for `source`, whose update `number` has announced that the whole table
    /// follows in pieces.
    pub(super) fn begin_pieces(&mut self, source: RenewalSource, number: u64) {
        if !self.is_superseded(source.leadership) && self.source < Some(source) {
            self.adopt(source);
            self.filling = Some(Filling {
                begun_by: number,
                after: None,
            });
        }
    }

    /// Stores the piece that continues at `at`, if that is the piece that this table is waiting
    /// for. The piece reaches up to the session `last`, or to the end if that is `None`.
    pub(super) fn fill(
        &mut self,
        source: RenewalSource,
        at: Filling,
        renewed: &[(SessionKey, Duration)],
        last: Option<SessionKey>,
    ) {
        let is_next = self.source == Some(source) && self.filling == Some(at);
        if self.is_superseded(source.leadership) || !is_next {
            return;
        }
        self.merge(renewed);
        match last {
            Some(_) => self.filling = Some(Filling { after: last, ..at }),
            None => self.finish_filling(),
        }
    }

    /// Stores the next piece of the renewals that this leader has recovered.
    pub(crate) fn fill_own(
        &mut self,
        leadership: Leadership,
        renewed: &[(SessionKey, Duration)],
        is_last: bool,
    ) {
        if self.leadership() == Some(leadership) {
            self.merge(renewed);
            if is_last {
                self.finish_filling();
            }
        }
    }

    pub(super) fn filling(&self) -> Option<Filling> {
        self.filling
    }

    /// Whether the table has the renewals of all sessions.
    pub(crate) fn is_whole(&self) -> bool {
        self.filling.is_none()
    }

    fn is_superseded(&self, leadership: Leadership) -> bool {
        self.promised > Some(leadership)
    }

    /// Starts over with a new source, and an empty table.
    fn adopt(&mut self, source: RenewalSource) {
        let is_same_leader = self.leadership() == Some(source.leadership);
        let old_source = self.source.replace(source);
        let old_renewed = std::mem::take(&mut self.renewed);
        let old_table = old_source.map(|old_source| (old_source, old_renewed));
        if is_same_leader {
            // Only the members have changed. The leader may still be reading `previous`.
            free(old_table);
        } else {
            free(self.previous.take());
            self.previous = old_table;
        }
        self.promised = Some(source.leadership);
        self.timely = None;
        self.received = ReceivedUpdates::default();
    }

    fn finish_filling(&mut self) {
        self.filling = None;
        free(self.previous.take());
    }

    /// Estimates when the source was last alive. An update's arrival time does not show that,
    /// because the update may have been delayed, for example while this process was paused. So the
    /// delay is subtracted. It is measured against the latest update that was not delayed, because
    /// the two clocks drift apart over longer times.
    fn track_source(&mut self, transit: Transit) {
        let timely = *self.timely.get_or_insert(transit);
        let Some(between_sends) = transit.sent.checked_sub(timely.sent) else {
            // Ignore an earlier update that arrives after a newer one.
            return;
        };
        let between_arrivals = transit.arrived.saturating_sub(timely.arrived);
        let delay = between_arrivals.saturating_sub(between_sends);
        if delay <= SILENCE_MAX {
            self.timely = Some(transit);
        }
        let alive = transit.arrived.saturating_sub(delay);
        self.source_alive = self.source_alive.max(alive);
    }

    /// Keeps the later time for each session.
    fn merge(&mut self, renewed: &[(SessionKey, Duration)]) {
        for (session, at) in renewed {
            let known = self.renewed.entry(*session).or_insert(*at);
            *known = (*known).max(*at);
        }
    }

    /// Adds and removes sessions for an applied event. A new session counts as renewed when this
    /// node applies its Open.
    pub(crate) fn on_event(&mut self, event: &StateEvent, now: Duration) {
        match event {
            StateEvent::SessionOpened { session, .. } => {
                self.renewed.entry(*session).or_insert(now);
            }
            StateEvent::SessionEnded { session, .. } => {
                self.renewed.remove(session);
            }
            _ => {}
        }
    }

    /// How long ago a session was renewed. `None` unless the leader's updates are arriving.
    pub(super) fn renewed_ago(&self, session: SessionKey, now: Duration) -> Option<Duration> {
        let is_current = self.source.is_some() && now < self.source_alive + 2 * SILENCE_MAX;
        if !is_current {
            return None;
        }
        let renewed = self.renewed.get(&session)?;
        Some(now.saturating_sub(*renewed))
    }

    /// Returns the renewals of all sessions at once.
    #[cfg(test)]
    pub(super) fn whole(&self) -> RenewalTimes {
        self.renewed.iter().map(|(key, at)| (*key, *at)).collect()
    }

    /// Returns the page of `source`'s renewals after the session `after`, and whether more follow.
    /// `None` if this node does not have them all yet, or no longer has them.
    pub(super) fn page(
        &self,
        source: RenewalSource,
        after: Option<SessionKey>,
    ) -> Option<(RenewalTimes, bool)> {
        let renewed = match &self.previous {
            _ if self.source == Some(source) && self.is_whole() => &self.renewed,
            Some((previous, renewed)) if *previous == source => renewed,
            _ => return None,
        };
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut later = renewed.range((start, Bound::Unbounded));
        let page = later
            .by_ref()
            .take(piece_rows())
            .map(|(key, at)| (*key, *at))
            .collect();
        let has_more = later.next().is_some();
        Some((page, has_more))
    }

    /// Answers a new leader, and refuses earlier leaders from now on. `node` is this node's id.
    /// Returns `None` if there is a later leadership.
    pub(super) fn answer_recovery(
        &mut self,
        node: NodeId,
        leadership: Leadership,
        now: Duration,
    ) -> Option<RecoveryAnswer> {
        if self.is_superseded(leadership) {
            return None;
        }
        self.promised = Some(leadership);
        if !self.is_whole() {
            // The table is incomplete, so answer as if this process had just started.
            return Some(RecoveryAnswer {
                node,
                source: None,
                begun: now,
                source_alive: self.source_alive,
                complete: None,
                renewed: Vec::new(),
                has_more: false,
            });
        }
        let complete = match self.leadership() {
            Some(source) if source.node == node => Some(CompleteSpan::ALL),
            _ => self.received.complete(),
        };
        let first_page = self.source.and_then(|source| self.page(source, None));
        let (renewed, has_more) = first_page.unwrap_or_default();
        Some(RecoveryAnswer {
            node,
            source: self.source,
            begun: self.begun,
            source_alive: self.source_alive,
            complete,
            renewed,
            has_more,
        })
    }
}

fn free(table: Option<(RenewalSource, RenewedBySession)>) {
    let rows = table.as_ref().map_or(0, |(_, renewed)| renewed.len());
    discard(table, rows);
}
