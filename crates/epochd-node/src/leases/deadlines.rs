//! An ordered set of deadlines in the leader's memory, for sessions, waits or lock delays.
//!
//! # Invariants
//!
//! - **A pause of this process counts against no deadline.** Nobody could renew meanwhile, so a
//!   leader that woke up would otherwise expire live sessions all at once. Pauses are summed in one
//!   offset, so that adding one does not touch every row. Only a gap between two ticks that is
//!   longer than `gap_max` is taken for a pause.
//! - **A key that has come due stays marked as ending, even if its proposal fails.** That proposal
//!   may still commit. The mark lets the caller refuse a renewal that such a commit would not
//!   honour. Only [`Deadlines::set`] and removal clear it.
//! - **One proposal is in flight at a time.** Each proposal costs the leader a flush. If a slow
//!   disk had to flush at every tick, its queue would grow without end, and no call would be
//!   answered in time.
//!
//! A key is `set`, returned by `tick` once it is due, and then removed or retried by `settle`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::pieces::discard;

/// The most keys that one tick returns as due. The commands for that many keys fit into one batch.
pub(crate) const DUE_MAX: usize = 1_024;

#[derive(Debug, Clone, Copy)]
struct KeyDeadline {
    /// The deadline, minus the sum of all pauses.
    at: Duration,
    /// Whether the command that ends this session, wait or delay has been proposed. A proposal
    /// cannot be withdrawn.
    ending: bool,
}

#[derive(Debug)]
pub(crate) struct Deadlines<K> {
    all: BTreeMap<K, KeyDeadline>,
    /// The keys that a tick may return: all but those with a proposal in flight.
    by_time: BTreeSet<(Duration, K)>,
    last_tick: Duration,
    /// The sum of all pauses since [`Self::begin`]. It is added to every deadline.
    paused: Duration,
    /// Whether a tick has returned keys that are not settled yet.
    is_unsettled: bool,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            by_time: BTreeSet::new(),
            last_tick: Duration::ZERO,
            paused: Duration::ZERO,
            is_unsettled: false,
        }
    }
}

impl<K: Ord + Clone + Send + 'static> Deadlines<K> {
    /// Removes all deadlines.
    pub(crate) fn clear(&mut self) {
        let rows = self.all.len();
        discard(std::mem::take(self), rows);
    }

    /// Clears all deadlines, and counts pauses from `now`.
    pub(crate) fn begin(&mut self, now: Duration) {
        self.clear();
        self.last_tick = now;
    }

    /// The key's deadline, and whether it is ending.
    pub(crate) fn get(&self, key: &K) -> Option<(Duration, bool)> {
        let deadline = self.all.get(key)?;
        Some((deadline.at + self.paused, deadline.ending))
    }

    /// Whether the command that ends this key's session, wait or delay has been proposed.
    pub(crate) fn is_ending(&self, key: &K) -> bool {
        self.all.get(key).is_some_and(|deadline| deadline.ending)
    }

    /// Sets the key's deadline, replacing any that it had.
    pub(crate) fn set(&mut self, key: K, at: Duration) {
        let at = at.saturating_sub(self.paused);
        let deadline = KeyDeadline { at, ending: false };
        if let Some(old) = self.all.insert(key.clone(), deadline) {
            self.by_time.remove(&(old.at, key.clone()));
        }
        self.by_time.insert((at, key));
    }

    /// Sets a deadline that was computed for the time of [`Self::begin`], so all pauses since then
    /// are added to it. An existing deadline is kept if it is later or is already ending.
    pub(crate) fn load(&mut self, key: K, at: Duration) {
        let at = at + self.paused;
        if self
            .get(&key)
            .is_none_or(|(known, ending)| known < at && !ending)
        {
            self.set(key, at);
        }
    }

    /// The keys from `first` on, in order.
    pub(crate) fn keys_from(&self, first: &K) -> impl Iterator<Item = &K> {
        self.all.range(first..).map(|(key, _)| key)
    }

    pub(crate) fn remove(&mut self, key: &K) {
        if let Some((key, deadline)) = self.all.remove_entry(key) {
            self.by_time.remove(&(deadline.at, key));
        }
    }

    /// Returns the keys that are due at `now`, and marks them as ending. Returns no keys while
    /// those of an earlier tick are unsettled. Also returns the length of a pause, if there was
    /// one.
    ///
    /// A gap of more than `gap_max` since the last call means that this process was paused. Nobody
    /// could renew anything meanwhile, so the gap is first added to every deadline.
    pub(crate) fn tick(&mut self, now: Duration, gap_max: Duration) -> (Vec<K>, Option<Duration>) {
        let gap = now.saturating_sub(self.last_tick);
        self.last_tick = now;
        let paused = (gap > gap_max).then_some(gap);
        self.paused += paused.unwrap_or_default();
        let mut due = Vec::new();
        while !self.is_unsettled
            && due.len() < DUE_MAX
            && let Some((at, key)) = self.by_time.pop_first()
        {
            if at + self.paused > now {
                self.by_time.insert((at, key));
                break;
            }
            if let Some(deadline) = self.all.get_mut(&key) {
                deadline.ending = true;
            }
            due.push(key);
        }
        self.is_unsettled |= !due.is_empty();
        (due, paused)
    }

    /// Records the result of proposing the commands for these due keys. If the commands took
    /// effect, the keys are removed, unless they have a new deadline by now. Otherwise the keys are
    /// due again at once, and stay marked as ending, because the proposal may still take effect.
    pub(crate) fn settle(&mut self, keys: &[K], took_effect: bool) {
        self.is_unsettled = false;
        for key in keys {
            match self.all.get(key) {
                Some(deadline) if !took_effect => {
                    self.by_time.insert((deadline.at, key.clone()));
                }
                Some(deadline) if deadline.ending => self.remove(key),
                Some(_) | None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leases::test_values::ms;

    const GAP_MAX: Duration = Duration::from_millis(500);

    fn two() -> Deadlines<&'static str> {
        let mut deadlines = Deadlines::default();
        deadlines.begin(ms(0));
        deadlines.set("late", ms(300));
        deadlines.set("early", ms(100));
        deadlines
    }

    #[test]
    fn due_keys_are_returned_once_and_in_order() {
        let mut deadlines = two();
        assert_eq!(deadlines.tick(ms(99), GAP_MAX).0, [""; 0]);
        assert_eq!(deadlines.tick(ms(400), GAP_MAX).0, ["early", "late"]);
        assert_eq!(deadlines.get(&"early"), Some((ms(100), true)));
        assert_eq!(deadlines.tick(ms(500), GAP_MAX).0, [""; 0]);
        deadlines.settle(&["early"], false);
        assert_eq!(deadlines.tick(ms(600), GAP_MAX).0, ["early"]);
    }

    #[test]
    fn keys_wait_until_the_proposal_before_them_is_settled() {
        let mut deadlines = two();
        assert_eq!(deadlines.tick(ms(100), GAP_MAX).0, ["early"]);
        assert_eq!(deadlines.tick(ms(400), GAP_MAX).0, [""; 0]);
        assert!(!deadlines.is_ending(&"late"));
        deadlines.settle(&["early"], true);
        assert_eq!(deadlines.tick(ms(450), GAP_MAX).0, ["late"]);
    }

    #[test]
    fn more_keys_than_fit_a_batch_are_due_in_two() {
        let mut deadlines = Deadlines::default();
        (0..=DUE_MAX).for_each(|key| deadlines.set(key, ms(0)));
        let (first, _) = deadlines.tick(ms(0), ms(1));
        assert_eq!(
            (first.len(), deadlines.tick(ms(0), ms(1)).0.len()),
            (DUE_MAX, 0)
        );
        deadlines.settle(&first, true);
        assert_eq!(deadlines.tick(ms(0), ms(1)).0, [DUE_MAX]);
    }

    #[test]
    fn a_deadline_that_is_loaded_late_gets_the_pauses_and_shortens_none() {
        let mut deadlines = Deadlines::default();
        deadlines.tick(ms(500), ms(1));
        deadlines.set("renewed", ms(900));
        for key in ["renewed", "loaded"] {
            deadlines.load(key, ms(100));
        }
        let found = ["renewed", "loaded"].map(|key| deadlines.get(&key).unwrap().0);
        assert_eq!(found, [ms(900), ms(600)]);
    }

    #[test]
    fn a_new_deadline_replaces_the_old_one() {
        let mut deadlines = two();
        deadlines.set("early", ms(350));
        assert_eq!(deadlines.tick(ms(300), GAP_MAX).0, ["late"]);
        deadlines.settle(&["late"], true);
        deadlines.remove(&"early");
        assert_eq!(deadlines.tick(ms(400), GAP_MAX).0, [""; 0]);
    }

    #[test]
    fn a_deadline_set_while_the_key_is_ending_survives_that_end() {
        let mut deadlines = two();
        assert_eq!(deadlines.tick(ms(400), GAP_MAX).0, ["early", "late"]);
        deadlines.set("early", ms(600));
        deadlines.settle(&["early", "late"], true);
        assert_eq!(deadlines.get(&"late"), None);
        assert_eq!(deadlines.tick(ms(600), GAP_MAX).0, ["early"]);
    }

    #[test]
    fn a_pause_is_added_to_every_deadline() {
        let mut deadlines = two();
        let pause = ms(10_000);
        assert_eq!(deadlines.tick(pause, GAP_MAX), (vec![], Some(pause)));
        assert_eq!(deadlines.tick(ms(10_100), GAP_MAX).0, ["early"]);
    }

    #[test]
    fn an_end_that_failed_is_tried_again_after_a_pause() {
        let mut deadlines = two();
        assert_eq!(deadlines.tick(ms(100), GAP_MAX).0, ["early"]);
        deadlines.settle(&["early"], false);
        assert_eq!(deadlines.tick(ms(10_000), GAP_MAX).0, ["early"]);
    }
}
