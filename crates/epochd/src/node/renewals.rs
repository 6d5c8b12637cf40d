//! When each session was last renewed, as one node remembers it.
//!
//! The leader acknowledges a keepalive only once a majority has noted the renewal, so that a new leader,
//! who asks a majority, knows of every acknowledged one: a dead holder's session does not begin anew with
//! each leader. In memory only: a node that has restarted says since when it can know.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::{Event, Leadership, SessionKey};

use super::note_sequence::{Complete, Place, Received};

/// Sources say something at least this often.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(500);

/// A leader that has renewals noted, and the members of which a majority notes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    pub(crate) leadership: Leadership,
    /// The log index of the membership.
    pub(crate) membership: u64,
}

/// Sessions, and when each was renewed.
pub(crate) type Renewed = Vec<(SessionKey, Duration)>;

/// What became of renewals that a node was to note.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Noted {
    Yes,
    /// It lacks the others of that source: it has to be told all.
    WantsWhole,
    /// There is a later leadership.
    Superseded,
}

/// What one node remembers. Times are by its own `CLOCK_BOOTTIME`.
#[derive(Debug, Clone)]
pub(crate) struct Renewals {
    /// Who told of them; none since the process began.
    source: Option<Source>,
    /// The oldest leadership that may still have renewals noted.
    oldest: Option<Leadership>,
    /// The first leadership of this process.
    first_elected: Option<Leadership>,
    begun: Duration,
    /// When the source sent its latest message.
    heard: Duration,
    /// When the latest message that was not delayed was sent, by the source's clock, and when it arrived.
    prompt: Option<(Duration, Duration)>,
    received: Received,
    /// Never earlier than the truth.
    renewed: BTreeMap<SessionKey, Duration>,
}

impl Renewals {
    pub(crate) fn new(begun: Duration) -> Self {
        Self {
            source: None,
            oldest: None,
            first_elected: None,
            begun,
            heard: begun,
            prompt: None,
            received: Received::default(),
            renewed: BTreeMap::new(),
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
    /// The winner of a contested election can be deposed before it serves, and its first batch still
    /// commits later. This process knows that of its own leaderships: one that serves becomes the source.
    pub(crate) fn last_to_serve(&self, led: &[Leadership]) -> Option<Leadership> {
        let is_own = |led: Leadership| {
            let first = self.first_elected;
            first.is_some_and(|first| led.node == first.node && led >= first)
        };
        let mut led = led.iter().copied();
        led.find(|led| !is_own(*led) || Some(*led) <= self.leadership())
    }

    /// This node begins to lead, and knows of all sessions when they were last renewed.
    pub(crate) fn lead(&mut self, source: Source, renewed: BTreeMap<SessionKey, Duration>) {
        if self.oldest > Some(source.leadership) {
            // That leadership has ended already, and must not replace what a later one has noted.
            return;
        }
        self.oldest = Some(source.leadership);
        self.source = Some(source);
        self.renewed = renewed;
    }

    /// Notes renewals of this node's own. False if it does not lead as `source` says.
    pub(crate) fn note_own(
        &mut self,
        source: Source,
        renewed: &[(SessionKey, Duration)],
        now: Duration,
    ) -> bool {
        let led = self.leadership();
        if led != Some(source.leadership) || self.oldest != led {
            return false;
        }
        // The members may have changed.
        self.source = Some(source);
        self.heard = now;
        self.merge(renewed);
        true
    }

    /// Notes renewals that a leader sent at `sent`, by its clock, and that arrive at `now`; `whole` if they are
    /// those of all sessions.
    pub(crate) fn note(
        &mut self,
        source: Source,
        place: Place,
        whole: bool,
        renewed: &[(SessionKey, Duration)],
        (sent, now): (Duration, Duration),
    ) -> Noted {
        if self.oldest > Some(source.leadership) {
            return Noted::Superseded;
        }
        if self.source != Some(source) {
            if !whole {
                return Noted::WantsWhole;
            }
            self.oldest = Some(source.leadership);
            self.source = Some(source);
            self.prompt = None;
            self.received = Received::default();
            self.renewed.clear();
        }
        self.hear(sent, now);
        self.received.record(place, whole, now);
        self.merge(renewed);
        Noted::Yes
    }

    /// A message may be delayed, as when this process was stopped: its arrival then does not show that the
    /// source served until now. Each prompt message is the measure for the next one, as clocks drift.
    fn hear(&mut self, sent: Duration, now: Duration) {
        let (last_sent, last_arrived) = *self.prompt.get_or_insert((sent, now));
        let Some(there) = sent.checked_sub(last_sent) else {
            // An older message has been overtaken.
            return;
        };
        let delay = now.saturating_sub(last_arrived).saturating_sub(there);
        if delay <= SILENCE_MAX {
            self.prompt = Some((sent, now));
        }
        self.heard = self.heard.max(now.saturating_sub(delay));
    }

    fn merge(&mut self, renewed: &[(SessionKey, Duration)]) {
        for (session, at) in renewed {
            let known = self.renewed.entry(*session).or_insert(*at);
            *known = (*known).max(*at);
        }
    }

    /// Sessions come and go with the log.
    pub(crate) fn apply(&mut self, event: &Event, now: Duration) {
        match event {
            Event::SessionOpened { session, .. } => {
                self.renewed.entry(*session).or_insert(now);
            }
            Event::SessionEnded { session, .. } => {
                self.renewed.remove(session);
            }
            Event::Grant(_)
            | Event::WaitBegun { .. }
            | Event::WaitEnded { .. }
            | Event::DelayBegun { .. }
            | Event::DelayEnded { .. } => {}
        }
    }

    /// The renewals of all sessions.
    pub(crate) fn whole(&self) -> Renewed {
        self.renewed.iter().map(|(key, at)| (*key, *at)).collect()
    }

    /// A new leader asks `node`, which this is: from now on nothing is noted for an older one. `None` if
    /// there is a later one.
    pub(crate) fn recall(&mut self, node: NodeId, leadership: Leadership) -> Option<Recalled> {
        if self.oldest > Some(leadership) {
            return None;
        }
        self.oldest = Some(leadership);
        let complete = match self.leadership() {
            Some(source) if source.node == node => Some(Complete::ALL),
            _ => self.received.complete(),
        };
        Some(Recalled {
            node,
            source: self.source,
            begun: self.begun,
            heard: self.heard,
            complete,
            renewed: self.whole(),
        })
    }
}

/// What a node answers to a new leader, by that one's clock.
#[derive(Debug, Clone)]
pub(crate) struct Recalled {
    pub(crate) node: NodeId,
    /// Who told it of them, if anybody has since its process began.
    pub(crate) source: Option<Source>,
    /// When its process began.
    pub(crate) begun: Duration,
    /// When it last heard from the source.
    pub(crate) heard: Duration,
    /// Which notes of the source it is sure to have.
    pub(crate) complete: Option<Complete>,
    pub(crate) renewed: Renewed,
}

/// When each session was last renewed, from the answers of a majority to a new leader: never earlier than
/// the last acknowledged renewal. Sessions that are not among them may have been renewed until now, and all
/// may if there is no answer of `last`, which is the leadership that served before, with the same members.
///
/// The time without a leader, in which nobody could renew a session, counts for none.
pub(crate) fn last_renewed(
    answers: &[Recalled],
    is_majority: impl Fn(&BTreeSet<NodeId>) -> bool,
    last: Source,
    now: Duration,
) -> BTreeMap<SessionKey, Duration> {
    let mut sources = answers.iter().filter_map(|answer| answer.source);
    if sources.any(|source| source.leadership > last.leadership) {
        // A later leadership has served after all, and its renewals would be left out.
        return BTreeMap::new();
    }
    let informed = || answers.iter().filter(|answer| answer.source == Some(last));
    let Some(heard) = informed().map(|answer| answer.heard).max() else {
        return BTreeMap::new();
    };
    // Of a majority that noted a renewal, at least one is among these. It knows of it still, was told all
    // since, or has restarted: the fewer of those are needed, the better, and the older the better.
    let (told, restarted): (Vec<_>, Vec<_>) =
        answers.iter().partition(|answer| answer.source.is_some());
    let mut asked: BTreeSet<_> = told.iter().map(|answer| answer.node).collect();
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
    let leaderless = now.saturating_sub(heard).saturating_sub(SILENCE_MAX);
    let mut renewed = BTreeMap::new();
    for (session, at) in informed().flat_map(|answer| &answer.renewed) {
        let at = now.min(known_from.map_or(*at, |from| from.max(*at)) + leaderless);
        let latest = renewed.entry(*session).or_insert(at);
        *latest = at.max(*latest);
    }
    renewed
}

#[cfg(test)]
mod tests {
    use epoch_machine::Ttl;

    use super::*;

    const SESSION: SessionKey = SessionKey {
        index: 7,
        offset: 0,
    };
    const OTHER: SessionKey = SessionKey {
        index: 8,
        offset: 0,
    };
    const FIRST: Source = Source {
        leadership: Leadership { term: 3, node: 3 },
        membership: 2,
    };
    const PLACE: Place = Place {
        number: 1,
        after_answer: false,
    };

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A message that took no time.
    fn at(at: u64) -> (Duration, Duration) {
        (ms(at), ms(at))
    }

    fn told(told: u64) -> Renewals {
        let mut renewals = Renewals::new(ms(0));
        let noted = renewals.note(FIRST, PLACE, true, &[(SESSION, ms(told))], at(told));
        assert_eq!(noted, Noted::Yes);
        renewals
    }

    fn next(term: u64) -> Leadership {
        Leadership { term, node: 2 }
    }

    fn of_three(asked: &BTreeSet<NodeId>) -> bool {
        asked.len() >= 2
    }

    fn from(node: NodeId, renewals: &mut Renewals) -> Recalled {
        renewals.recall(node, next(4)).unwrap()
    }

    #[test]
    fn a_node_that_does_not_know_all_wants_to_be_told_all() {
        let mut renewals = Renewals::new(ms(0));
        let one = [(SESSION, ms(10))];
        assert_eq!(
            renewals.note(FIRST, PLACE, false, &one, at(10)),
            Noted::WantsWhole
        );
        assert_eq!(renewals.whole(), []);
        assert_eq!(renewals.note(FIRST, PLACE, true, &one, at(10)), Noted::Yes);
        assert_eq!(renewals.note(FIRST, PLACE, false, &one, at(20)), Noted::Yes);
        let changed = Source {
            membership: 9,
            ..FIRST
        };
        assert_eq!(
            renewals.note(changed, PLACE, false, &one, at(30)),
            Noted::WantsWhole
        );
    }

    #[test]
    fn notes_that_arrive_late_never_make_a_renewal_earlier() {
        let mut renewals = told(20);
        renewals.note(FIRST, PLACE, false, &[(SESSION, ms(10))], at(30));
        renewals.note(FIRST, PLACE, true, &[(SESSION, ms(15))], at(30));
        assert_eq!(renewals.whole(), [(SESSION, ms(20))]);
    }

    #[test]
    fn once_a_new_leader_has_asked_nothing_is_noted_for_an_older_one() {
        let mut renewals = told(20);
        assert!(renewals.recall(1, next(4)).is_some());
        let noted = renewals.note(FIRST, PLACE, false, &[(SESSION, ms(30))], at(30));
        assert_eq!(noted, Noted::Superseded);
        assert!(renewals.recall(1, next(3)).is_none());
    }

    #[test]
    fn the_latest_renewal_that_any_has_noted_counts_and_the_time_without_a_leader_does_not() {
        let (mut one, mut other) = (told(1_000), told(2_000));
        let answers = vec![from(1, &mut one), from(2, &mut other)];
        let renewed = last_renewed(&answers, of_three, FIRST, ms(5_000));
        // 3 s after the last word, of which the leader may have been silent for half a second.
        assert_eq!(renewed[&SESSION], ms(2_000 + 2_500));
    }

    #[test]
    fn a_message_that_waited_does_not_shorten_the_time_without_a_leader() {
        // The leader's clock is 7 s behind.
        let mut renewals = Renewals::new(ms(0));
        for (sent, arrives) in [(1_000, 8_050), (1_500, 8_510), (2_000, 9_020)] {
            let renewed = [(SESSION, ms(8_000))];
            renewals.note(FIRST, PLACE, true, &renewed, (ms(sent), ms(arrives)));
        }
        // This one arrived while the process was stopped for 6 s.
        renewals.note(FIRST, PLACE, false, &[], (ms(2_100), ms(15_000)));
        let recalled = from(2, &mut renewals);
        assert_eq!(recalled.heard, ms(9_120));
        let renewed = last_renewed(
            &[recalled, from(1, &mut told(1))],
            of_three,
            FIRST,
            ms(15_110),
        );
        assert_eq!(renewed[&SESSION], ms(8_000 + 5_490));
    }

    #[test]
    fn clocks_that_drift_apart_do_not_make_messages_look_delayed() {
        let mut renewals = told(0);
        for step in 1..=10_000 {
            // This node's clock gains 100 ppm: 10 s in all.
            renewals.note(
                FIRST,
                PLACE,
                false,
                &[],
                (ms(step * 10_000), ms(step * 10_001)),
            );
        }
        assert_eq!(from(2, &mut renewals).heard, ms(10_000 * 10_001 - 1));
    }

    #[test]
    fn of_a_node_that_has_restarted_nobody_knows_what_it_had_noted_until_then() {
        let mut whole = told(1_000);
        let mut restarted = Renewals::new(ms(1_300));
        let mut answers = vec![from(1, &mut whole), from(2, &mut restarted)];
        let renewed = last_renewed(&answers, of_three, FIRST, ms(1_400));
        assert_eq!(renewed[&SESSION], ms(1_300));
        answers.push(from(3, &mut told(1_000)));
        let renewed = last_renewed(&answers, of_three, FIRST, ms(1_400));
        assert_eq!(renewed[&SESSION], ms(1_000), "the others are a majority");
    }

    /// When the session counts as renewed, if the rest of the majority is a node that restarted at 1.3 s.
    fn beside_a_restarted_node(informed: Recalled) -> Duration {
        let restarted = from(2, &mut Renewals::new(ms(1_300)));
        last_renewed(&[informed, restarted], of_three, FIRST, ms(1_600))[&SESSION]
    }

    #[test]
    fn a_restart_renews_nothing_if_a_follower_has_every_note_from_before_it() {
        for (notes, renewed) in [
            ([(2, 1_200), (3, 1_400), (4, 1_500)], 1_000),
            // Note 5 may have been sent before the restart.
            ([(2, 1_100), (3, 1_200), (4, 1_500)], 1_300),
            // Note 2 is missing.
            ([(3, 1_200), (4, 1_400), (5, 1_500)], 1_200),
            ([(3, 1_350), (4, 1_400), (5, 1_500)], 1_300),
        ] {
            let mut follower = told(1_000);
            for (number, arrives) in notes {
                let place = Place {
                    number,
                    after_answer: true,
                };
                follower.note(FIRST, place, false, &[], at(arrives));
            }
            let found = beside_a_restarted_node(from(1, &mut follower));
            assert_eq!(found, ms(renewed), "{notes:?}");
        }
    }

    #[test]
    fn a_restart_renews_nothing_if_the_last_leader_answers() {
        let mut leader = Renewals::new(ms(0));
        leader.lead(FIRST, BTreeMap::from([(SESSION, ms(1_000))]));
        assert!(leader.note_own(FIRST, &[], ms(1_200)));
        assert_eq!(beside_a_restarted_node(from(3, &mut leader)), ms(1_000));
    }

    #[test]
    fn without_word_of_the_last_leader_nothing_is_known() {
        let mut one = told(1_000);
        let mut answers = vec![from(1, &mut one), from(2, &mut one)];
        let last = Source {
            leadership: next(4),
            ..FIRST
        };
        assert!(last_renewed(&answers, of_three, last, ms(1_000)).is_empty());
        answers.pop();
        assert!(last_renewed(&answers, of_three, FIRST, ms(1_000)).is_empty());
    }

    #[test]
    fn a_node_passes_over_its_own_leaderships_that_never_served() {
        let first = FIRST.leadership;
        let led = [next(7), next(5), first];
        let elected = |mut renewals: Renewals, leadership| {
            renewals.elected(leadership);
            renewals.elected(Leadership {
                term: 9,
                ..leadership
            });
            renewals
        };
        let restarted = || Renewals::new(ms(0));
        let mut renewals = elected(told(20), next(5));
        assert_eq!(renewals.last_to_serve(&led), Some(first));
        assert_eq!(renewals.last_to_serve(&led[..2]), None);
        assert_eq!(
            elected(restarted(), next(5)).last_to_serve(&led),
            Some(first)
        );
        // It cannot know whether an earlier process or another node has served.
        assert_eq!(
            elected(restarted(), next(7)).last_to_serve(&led),
            Some(next(5))
        );
        let other = elected(told(20), Leadership { term: 4, node: 1 });
        assert_eq!(other.last_to_serve(&led), Some(next(7)));

        let source = |term| Source {
            leadership: next(term),
            ..FIRST
        };
        renewals.lead(source(5), BTreeMap::new());
        assert_eq!(renewals.last_to_serve(&led), Some(next(5)));
        renewals.lead(source(7), BTreeMap::new());
        // A leadership that is taken up late hides no later one.
        renewals.lead(source(5), BTreeMap::new());
        assert_eq!(renewals.last_to_serve(&led), Some(next(7)));
    }

    #[test]
    fn nothing_is_known_if_a_later_leadership_than_the_last_has_served() {
        let later = Source {
            leadership: next(4),
            ..FIRST
        };
        let mut other = told(1_000);
        other.note(later, PLACE, true, &[(SESSION, ms(1_100))], at(1_100));
        let answers = [from(1, &mut told(1_000)), from(3, &mut other)];
        assert!(last_renewed(&answers, of_three, FIRST, ms(1_200)).is_empty());
    }

    #[test]
    fn sessions_come_and_go_with_the_log() {
        let mut renewals = told(20);
        for session in [SESSION, OTHER] {
            let ttl = Ttl::from_ms(1_000).unwrap();
            let new = true;
            renewals.apply(&Event::SessionOpened { session, ttl, new }, ms(50));
        }
        assert_eq!(renewals.whole(), [(SESSION, ms(20)), (OTHER, ms(50))]);
        let session = SESSION;
        let expired = true;
        renewals.apply(&Event::SessionEnded { session, expired }, ms(60));
        assert_eq!(renewals.whole(), [(OTHER, ms(50))]);
    }
}
