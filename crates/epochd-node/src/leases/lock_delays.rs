//! This file tracks when each lock delay ends. A lock delay keeps a scope from being granted for a
//! while after its holder has lost it, so that the holder's last writes can drain at a resource
//! without a guard.
//!
//! **Invariant: the end time that a node has for a delay is never earlier than the true one.**
//! Otherwise the next holder could start while the previous holder still writes. A node gets an end
//! time in one of three ways, and each errs on the late side. It counts from when it applies the
//! entry that starts the delay. Or a leader tells it how much time is left. Or, if it becomes
//! leader without either, it starts the delay over.
//!
//! Every node tracks the end times, so that an election does not start each delay over. Only the
//! leader proposes the command that ends a delay. A delay is identified by its scope and the lost
//! epoch, so that an old timer cannot end a later delay of the same scope.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use epoch_core::{Epoch, Scope};
use epochd_machine::{LockDelay, StateEvent};

use super::deadlines::Deadlines;
use super::pieces::piece_rows;

/// A lock delay: its scope, and the epoch that was lost.
pub(crate) type DelayId = (Scope, Epoch);

/// The lock delays that one node knows.
#[derive(Debug, Default)]
pub(crate) struct LockDelays {
    /// Holds the lost epoch and the end time of each delay whose end this process knows. The end
    /// time is never earlier than the true one.
    until: BTreeMap<Scope, (Epoch, Duration)>,
    /// The leader reports its delays in pieces, ordered by scope. This is the last scope that this
    /// process has received.
    reported_to: Option<Scope>,
    /// Whether `until` has been complete at some point, with an entry for every delay.
    is_whole: bool,
    /// `Some` while this node leads.
    leading: Option<DelayTimers>,
}

/// The timers of lock delays, which only the leader has.
#[derive(Debug)]
struct DelayTimers {
    deadlines: Deadlines<DelayId>,
    /// Whether the takeover has loaded all of the state's delays.
    is_loaded: bool,
}

impl LockDelays {
    /// Starts a leadership at `now`. The delays are then added by [`Self::load`].
    pub(crate) fn begin(&mut self, now: Duration) {
        self.end();
        let mut deadlines = Deadlines::default();
        deadlines.begin(now);
        self.leading = Some(DelayTimers {
            deadlines,
            is_loaded: false,
        });
    }

    /// Adds the next piece of the state's delays, those after the scope `after`. An empty piece
    /// means that all are loaded. A delay whose start is unknown starts over.
    pub(crate) fn load(
        &mut self,
        after: &str,
        delays: &[(Scope, Epoch, LockDelay)],
        now: Duration,
    ) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        for (scope, epoch, delay) in delays {
            let known = self.until.get(scope).filter(|(lost, _)| lost == epoch);
            let until = known.map_or(now + duration_of(*delay), |(_, until)| *until);
            self.until.insert(scope.clone(), (*epoch, until));
            leading.deadlines.load((scope.clone(), *epoch), until);
        }
        leading.is_loaded = delays.is_empty();
        self.is_whole |= leading.is_loaded;
        self.forget_ended(after, delays);
    }

    /// Forgets the delays that the state no longer has: those that sort into the range of `piece`,
    /// but are missing from it. These delays ended in a part of the log that this node has skipped.
    fn forget_ended(&mut self, after: &str, piece: &[(Scope, Epoch, LockDelay)]) {
        let last = piece.last().map(|(scope, ..)| scope);
        let is_running = |scope: &Scope| {
            piece
                .binary_search_by(|(running, ..)| running.cmp(scope))
                .is_ok()
        };
        let ended: Vec<Scope> = self
            .after(after)
            .map(|(scope, ..)| scope)
            .take_while(|scope| last.is_none_or(|last| *scope <= last))
            .take(2 * piece_rows())
            .filter(|scope| !is_running(scope))
            .cloned()
            .collect();
        for scope in ended {
            self.until.remove(&scope);
        }
    }

    /// Whether this node leads, and knows the end of every delay.
    pub(crate) fn is_loaded(&self) -> bool {
        self.leading
            .as_ref()
            .is_some_and(|leading| leading.is_loaded)
    }

    /// Stops this node's timers when it loses the leadership. The node still remembers when each
    /// delay ends, as every follower does.
    pub(crate) fn end(&mut self) {
        if let Some(mut leading) = self.leading.take() {
            leading.deadlines.clear();
        }
    }

    /// Updates the delays for an applied event. Every node calls this, not only the leader.
    pub(crate) fn on_event(&mut self, event: &StateEvent, now: Duration) {
        match event {
            StateEvent::DelayBegun {
                scope,
                epoch,
                delay,
            } => {
                self.remove(scope);
                let until = now + duration_of(*delay);
                self.until.insert(scope.clone(), (*epoch, until));
                if let Some(leading) = &mut self.leading {
                    leading.deadlines.set((scope.clone(), *epoch), until);
                }
            }
            StateEvent::DelayEnded { scope } => self.remove(scope),
            _ => {}
        }
    }

    /// Forgets the scope's delay, and stops its timer.
    fn remove(&mut self, scope: &Scope) {
        let Some((epoch, _)) = self.until.remove(scope) else {
            return;
        };
        if let Some(leading) = &mut self.leading {
            leading.deadlines.remove(&(scope.clone(), epoch));
        }
    }

    /// Returns the scope, lost epoch and end of each delay after the scope `after`.
    pub(crate) fn after(
        &self,
        after: &str,
    ) -> impl Iterator<Item = (&Scope, Epoch, Duration)> + use<'_> {
        let after = Scope::parse(after).map_or(Bound::Unbounded, Bound::Excluded);
        let until = self.until.range((after, Bound::Unbounded));
        until.map(|(scope, (epoch, until))| (scope, *epoch, *until))
    }

    /// Returns the scope after which the leader's report of delays must continue. Returns `None` if
    /// this process needs no further report.
    pub(crate) fn lacks_after(&self) -> Option<&str> {
        (!self.is_whole).then(|| self.reported_to.as_ref().map_or("", Scope::as_str))
    }

    /// Records the next piece of the leader's report of delays.
    pub(crate) fn fill(&mut self, after: &str, ends: Vec<(Scope, Epoch, Duration)>, is_last: bool) {
        if self.lacks_after() == Some(after) {
            self.reported_to = ends.last().map(|(scope, ..)| scope.clone());
            self.is_whole = is_last;
            self.record_ends(ends);
        }
    }

    /// Records the end times of delays, as the leader reports them. The delays may have begun
    /// before this process started.
    fn record_ends(&mut self, ends: Vec<(Scope, Epoch, Duration)>) {
        for (scope, epoch, until) in ends {
            let (known_epoch, known_until) = self.until.entry(scope).or_insert((epoch, until));
            // If the epochs differ, the report is about another delay, which this node will learn
            // of from the log.
            if *known_epoch == epoch {
                // Neither end time is earlier than the true one, so the earlier of the two is more
                // accurate.
                *known_until = until.min(*known_until);
            }
        }
    }

    /// Marks the known delays as incomplete, because this node has skipped a part of the log.
    pub(crate) fn on_skip(&mut self) {
        self.reported_to = None;
        self.is_whole = false;
    }

    /// Returns the delays that are over at `now`.
    pub(crate) fn tick(&mut self, now: Duration, gap_max: Duration) -> Vec<DelayId> {
        let Some(leading) = &mut self.leading else {
            return Vec::new();
        };
        let (due, _) = leading.deadlines.tick(now, gap_max);
        due
    }

    /// See [`Deadlines::settle`].
    pub(crate) fn settle(&mut self, delays: &[DelayId], took_effect: bool) {
        if let Some(leading) = &mut self.leading {
            leading.deadlines.settle(delays, took_effect);
        }
    }
}

fn duration_of(delay: LockDelay) -> Duration {
    Duration::from_millis(delay.ms())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leases::test_values::s;

    const GAP_MAX: Duration = Duration::from_secs(3_600);

    fn name() -> Scope {
        Scope::parse("a").unwrap()
    }

    fn lead(delays: &mut LockDelays, at: u64) {
        delays.begin(s(at));
        delays.load("", &[(name(), Epoch::FIRST, ten_seconds())], s(at));
        delays.load("a", &[], s(at));
    }

    fn ten_seconds() -> LockDelay {
        LockDelay::from_ms(10_000).unwrap()
    }

    fn begun(epoch: Epoch) -> StateEvent {
        let scope = name();
        let delay = ten_seconds();
        StateEvent::DelayBegun {
            scope,
            epoch,
            delay,
        }
    }

    #[test]
    fn a_new_leader_continues_an_earlier_delay() {
        let mut delays = LockDelays::default();
        delays.on_event(&begun(Epoch::FIRST), s(100));
        lead(&mut delays, 106);
        delays.end();
        lead(&mut delays, 109);
        assert_eq!(delays.tick(s(109), GAP_MAX), []);
        assert_eq!(delays.tick(s(110), GAP_MAX), [(name(), Epoch::FIRST)]);
    }

    #[test]
    fn a_restarted_node_begins_a_delay_again_unless_a_leader_reported_its_end() {
        for reported in [false, true] {
            let mut delays = LockDelays::default();
            if reported {
                delays.fill("", vec![(name(), Epoch::FIRST, s(110))], true);
            }
            assert_eq!(delays.lacks_after().is_none(), reported);
            lead(&mut delays, 107);
            let until = if reported { 110 } else { 117 };
            assert_eq!(delays.tick(s(until - 1), GAP_MAX), []);
            assert_eq!(delays.tick(s(until), GAP_MAX), [(name(), Epoch::FIRST)]);
        }
    }

    #[test]
    fn a_timer_ends_only_its_own_delay_and_not_a_later_one_of_the_scope() {
        let mut delays = LockDelays::default();
        let later = Epoch::new(9).unwrap();
        lead(&mut delays, 100);
        let due = delays.tick(s(110), GAP_MAX);
        delays.on_event(&begun(later), s(110));
        delays.settle(&due, true);
        assert_eq!(due, [(name(), Epoch::FIRST)]);
        assert_eq!(delays.tick(s(119), GAP_MAX), []);
        assert_eq!(delays.tick(s(120), GAP_MAX), [(name(), later)]);
    }
}
