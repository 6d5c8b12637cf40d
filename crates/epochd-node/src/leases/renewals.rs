//! When each session was last renewed, as one node remembers it.
//!
//! The leader acknowledges a keepalive only after a majority has noted the renewal. A new leader
//! asks a majority, and so learns of every acknowledged one: a dead holder's session does not start
//! over with each leader. Notes are kept in memory only, so a restarted node reports when it
//! started.
//!
//! The renewals of many sessions travel in pieces. A node that lacks some of them answers a new leader as if
//! it had just restarted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::{Leadership, SessionKey, StateEvent};

use super::note_sequence::{CompleteSpan, NoteSequence, ReceivedNotes};
use super::pieces::{discard, piece_rows};
use crate::node::Node;

/// A serving leader sends a note at least this often.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(500);

/// The leader that sends notes, and the membership whose majority stores them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NoteSource {
    pub(crate) leadership: Leadership,
    /// The log index of the membership.
    pub(crate) membership: u64,
}

/// Sessions, and when each was renewed.
pub(crate) type RenewalTimes = Vec<(SessionKey, Duration)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoteResult {
    Yes,
    /// This node lacks the source's earlier notes, and needs the renewals of all sessions.
    WantsWhole,
    /// There is a later leadership.
    Superseded,
}

/// How far a node has the renewals of all sessions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Filling {
    /// The number of the note that began the pieces. Those that were read for an earlier process differ in it.
    pub(crate) begun_by: u64,
    /// The last session received.
    pub(crate) after: Option<SessionKey>,
}

type Renewed = BTreeMap<SessionKey, Duration>;

/// What one node remembers. Times are by its own `CLOCK_BOOTTIME`.
#[derive(Debug, Clone)]
pub(crate) struct RenewalTable {
    /// `None` if this process has noted nothing yet.
    source: Option<NoteSource>,
    /// Notes from leaderships before this one are refused.
    oldest: Option<Leadership>,
    /// The first leadership of this process.
    first_elected: Option<Leadership>,
    begun: Duration,
    /// When the source sent its latest message.
    source_alive: Duration,
    /// The latest note that was not delayed: when it was sent, by the source's clock, and when it
    /// arrived.
    prompt: Option<(Duration, Duration)>,
    received: ReceivedNotes,
    /// Never earlier than the true times.
    renewed: Renewed,
    /// `Some` while it lacks sessions.
    filling: Option<Filling>,
    /// What the previous leadership had noted, until the new leader has recalled it.
    previous: Option<(NoteSource, Renewed)>,
}

impl RenewalTable {
    pub(crate) fn new(begun: Duration) -> Self {
        Self {
            source: None,
            oldest: None,
            first_elected: None,
            begun,
            source_alive: begun,
            prompt: None,
            received: ReceivedNotes::default(),
            renewed: BTreeMap::new(),
            filling: None,
            previous: None,
        }
    }

    /// The leadership whose renewals these are.
    pub(crate) fn leadership(&self) -> Option<Leadership> {
        self.source.map(|source| source.leadership)
    }

    /// This node has won an election.
    pub(crate) fn elected(&mut self, leadership: Leadership) {
        self.first_elected.get_or_insert(leadership);
    }

    /// The first of `led` that may have served.
    ///
    /// The winner of a contested election can be deposed before it serves, and its first batch can
    /// still commit later. This process can tell for its own leaderships: one that serves becomes
    /// the source.
    pub(crate) fn last_to_serve(&self, led: &[Leadership]) -> Option<Leadership> {
        let is_own = |led: Leadership| {
            let first = self.first_elected;
            first.is_some_and(|first| led.node == first.node && led >= first)
        };
        let mut led = led.iter().copied();
        led.find(|led| !is_own(*led) || Some(*led) <= self.leadership())
    }

    /// This node starts to serve. The last renewal of every session follows by [`Self::fill_own`].
    pub(crate) fn lead(&mut self, source: NoteSource) {
        // A leadership that has ended already must not replace what a later one has noted.
        if self.oldest <= Some(source.leadership) {
            self.adopt(source);
            self.filling = Some(Filling::default());
        }
    }

    /// Notes the leader's own renewals. Returns false if this node no longer leads as `source`.
    pub(crate) fn note_own(
        &mut self,
        source: NoteSource,
        renewed: &[(SessionKey, Duration)],
        now: Duration,
    ) -> bool {
        let led = self.leadership();
        if led != Some(source.leadership) || self.oldest != led {
            return false;
        }
        // The members may have changed.
        self.source = Some(source);
        self.source_alive = now;
        self.merge(renewed);
        true
    }

    /// Handles a note that was sent at `sent`, by the leader's clock, and arrives at `now`. A
    /// `whole` note has the renewals of all sessions.
    pub(crate) fn note(
        &mut self,
        source: NoteSource,
        sequence: NoteSequence,
        whole: bool,
        renewed: &[(SessionKey, Duration)],
        (sent, now): (Duration, Duration),
    ) -> NoteResult {
        if self.oldest > Some(source.leadership) {
            return NoteResult::Superseded;
        }
        // A delayed note of an earlier membership must not replace later ones.
        if self.source < Some(source) {
            if !whole {
                return NoteResult::WantsWhole;
            }
            self.adopt(source);
        }
        if whole && self.source == Some(source) {
            self.complete();
        }
        self.track_source(sent, now);
        self.received.record(sequence, whole, now);
        self.merge(renewed);
        NoteResult::Yes
    }

    /// The note of this `number` announces that the renewals of all sessions follow in pieces.
    pub(crate) fn begin_pieces(&mut self, source: NoteSource, number: u64) {
        if self.oldest <= Some(source.leadership) && self.source < Some(source) {
            self.adopt(source);
            self.filling = Some(Filling {
                begun_by: number,
                after: None,
            });
        }
    }

    /// Takes the piece that continues at `at`. It reaches up to the session `last`; `None` is the end.
    pub(crate) fn fill(
        &mut self,
        source: NoteSource,
        at: Filling,
        renewed: &[(SessionKey, Duration)],
        last: Option<SessionKey>,
    ) {
        if self.oldest > Some(source.leadership)
            || (self.source, self.filling) != (Some(source), Some(at))
        {
            return;
        }
        self.merge(renewed);
        match last {
            Some(_) => self.filling = Some(Filling { after: last, ..at }),
            None => self.complete(),
        }
    }

    /// The leader's own next piece, from its recall.
    pub(crate) fn fill_own(
        &mut self,
        leadership: Leadership,
        renewed: &[(SessionKey, Duration)],
        is_last: bool,
    ) {
        if self.leadership() == Some(leadership) {
            self.merge(renewed);
            is_last.then(|| self.complete());
        }
    }

    pub(crate) fn filling(&self) -> Option<Filling> {
        self.filling
    }

    /// Whether it has the renewals of all sessions.
    pub(crate) fn is_whole(&self) -> bool {
        self.filling.is_none()
    }

    /// Starts over with a new source.
    fn adopt(&mut self, source: NoteSource) {
        let replaced = self
            .source
            .replace(source)
            .map(|it| (it, std::mem::take(&mut self.renewed)));
        self.renewed.clear();
        let needless = match replaced {
            Some((before, _)) if before.leadership == source.leadership => replaced,
            _ => std::mem::replace(&mut self.previous, replaced),
        };
        free(needless);
        (self.oldest, self.prompt) = (Some(source.leadership), None);
        self.received = ReceivedNotes::default();
    }

    fn complete(&mut self) {
        self.filling = None;
        free(self.previous.take());
    }

    /// Estimates when the source was last alive. A note may be delayed, for example while this
    /// process is paused, so its arrival proves nothing. Delay is measured against the previous
    /// prompt note, because clocks drift.
    fn track_source(&mut self, sent: Duration, now: Duration) {
        let (last_sent, last_arrived) = *self.prompt.get_or_insert((sent, now));
        let Some(there) = sent.checked_sub(last_sent) else {
            // An older note that was overtaken.
            return;
        };
        let delay = now.saturating_sub(last_arrived).saturating_sub(there);
        if delay <= SILENCE_MAX {
            self.prompt = Some((sent, now));
        }
        self.source_alive = self.source_alive.max(now.saturating_sub(delay));
    }

    fn merge(&mut self, renewed: &[(SessionKey, Duration)]) {
        for (session, at) in renewed {
            let known = self.renewed.entry(*session).or_insert(*at);
            *known = (*known).max(*at);
        }
    }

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

    /// The renewals of all sessions.
    pub(crate) fn whole(&self) -> RenewalTimes {
        self.renewed.iter().map(|(key, at)| (*key, *at)).collect()
    }

    /// The next piece of the renewals that `source` has noted, and whether there are more. `None` if this
    /// node no longer has them.
    pub(crate) fn page(
        &self,
        source: NoteSource,
        after: Option<SessionKey>,
    ) -> Option<(RenewalTimes, bool)> {
        let current = self
            .source
            .filter(|_| self.is_whole())
            .map(|it| (it, &self.renewed));
        let previous = self.previous.as_ref().map(|(it, renewed)| (*it, renewed));
        let (_, renewed) = current
            .into_iter()
            .chain(previous)
            .find(|(it, _)| *it == source)?;
        let mut later = renewed.range((
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        ));
        let page = later
            .by_ref()
            .take(piece_rows())
            .map(|(key, at)| (*key, *at))
            .collect();
        Some((page, later.next().is_some()))
    }

    /// Answers a new leader on behalf of `node`, this node, and refuses older leaders from now on.
    /// Returns `None` if there is a later leadership.
    pub(crate) fn recall(
        &mut self,
        node: NodeId,
        leadership: Leadership,
        now: Duration,
    ) -> Option<RecallAnswer> {
        if self.oldest > Some(leadership) {
            return None;
        }
        self.oldest = Some(leadership);
        let complete = match self.leadership() {
            Some(source) if source.node == node => Some(CompleteSpan::ALL),
            _ => self.received.complete(),
        };
        let source = self.source.filter(|_| self.is_whole());
        let (renewed, has_more) = source
            .and_then(|it| self.page(it, None))
            .unwrap_or_default();
        Some(RecallAnswer {
            node,
            source,
            begun: if self.is_whole() { self.begun } else { now },
            source_alive: self.source_alive,
            complete: complete.filter(|_| self.is_whole()),
            renewed,
            has_more,
        })
    }
}

fn free(table: Option<(NoteSource, Renewed)>) {
    let rows = table.as_ref().map_or(0, |(_, renewed)| renewed.len());
    discard(table, rows);
}

impl Node {
    /// How long ago a session was renewed, for display. `None` unless the leader's notes are arriving.
    pub fn renewed_ago(&self, session: SessionKey) -> Option<Duration> {
        let (table, now) = (self.renewals(), epoch_consensus::clock::boot());
        let is_current = table.source.is_some() && now < table.source_alive + 2 * SILENCE_MAX;
        let renewed = table.renewed.get(&session).filter(|_| is_current)?;
        Some(now.saturating_sub(*renewed))
    }
}

/// A node's answer to a new leader, with times converted to that leader's clock.
#[derive(Debug, Clone)]
pub(crate) struct RecallAnswer {
    pub(crate) node: NodeId,
    /// `None` if its process has noted nothing yet.
    pub(crate) source: Option<NoteSource>,
    /// When its process began.
    pub(crate) begun: Duration,
    /// When the source was last known to be alive.
    pub(crate) source_alive: Duration,
    /// Which notes of the source it is sure to have.
    pub(crate) complete: Option<CompleteSpan>,
    /// One page, in order.
    pub(crate) renewed: RenewalTimes,
    pub(crate) has_more: bool,
}

impl RecallAnswer {
    /// Whether it has the notes of `last`. That leader may have sent them under a later membership,
    /// which it never committed.
    pub(crate) fn is_informed(&self, last: NoteSource) -> bool {
        let source = self.source;
        source.is_some_and(|it| it.leadership == last.leadership && it >= last)
    }
}

/// Computes each session's last renewal from a majority's answers to a new leader. The result is
/// never earlier than the last acknowledged renewal. Time without a leader is not counted against a
/// session, since nobody could renew it.
///
/// A session that is missing from the result may have been renewed just now. The result is empty
/// unless some answer comes from `last`: the previous leadership that served, with the same
/// membership or a later one.
pub(crate) fn last_renewed(
    answers: &[RecallAnswer],
    is_majority: impl Fn(&BTreeSet<NodeId>) -> bool,
    last: NoteSource,
    now: Duration,
) -> BTreeMap<SessionKey, Duration> {
    let mut sources = answers.iter().filter_map(|answer| answer.source);
    if sources.any(|source| source.leadership > last.leadership) {
        // A later leadership has served after all, and its renewals would be left out.
        return BTreeMap::new();
    }
    let informed = || answers.iter().filter(|answer| answer.is_informed(last));
    let Some(source_alive) = informed().map(|answer| answer.source_alive).max() else {
        return BTreeMap::new();
    };
    // Every majority that noted a renewal overlaps with the answers. The common node still has the
    // renewal, has received a whole note since, or has restarted. Use as few restarted nodes as
    // possible, earliest restart first.
    let (noted_at, restarted): (Vec<_>, Vec<_>) =
        answers.iter().partition(|answer| answer.source.is_some());
    let mut asked: BTreeSet<_> = noted_at.iter().map(|answer| answer.node).collect();
    let mut begun: Vec<_> = restarted.iter().map(|one| (one.begun, one.node)).collect();
    begun.sort_unstable();
    let mut begun = begun.into_iter();
    let mut known_from = None;
    while !is_majority(&asked) {
        let Some((from, node)) = begun.next() else {
            return BTreeMap::new();
        };
        asked.insert(node);
        known_from = Some(from);
    }
    // What they noted before they restarted is not lost if another node has the notes of that time.
    let known_from = informed()
        .filter_map(|answer| answer.complete)
        .filter(|complete| known_from < Some(complete.until))
        .fold(known_from, |from, complete| from.min(complete.from));
    let leaderless = now.saturating_sub(source_alive).saturating_sub(SILENCE_MAX);
    let mut renewed = BTreeMap::new();
    for (session, at) in informed().flat_map(|answer| &answer.renewed) {
        let at = now.min(known_from.map_or(*at, |from| from.max(*at)) + leaderless);
        let latest = renewed.entry(*session).or_insert(at);
        *latest = at.max(*latest);
    }
    renewed
}

#[cfg(test)]
mod tests;
