//! When each lock delay ends. Every node tracks this as it applies the log, so that a new leader
//! continues its predecessor's delays. Only the leader ends them.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::{Epoch, Scope};
use epoch_machine::{LockDelay, StateEvent};

use super::deadlines::Deadlines;

#[derive(Debug, Default)]
pub(crate) struct LockDelays {
    /// The lost epoch and the end of each delay whose start this process knows. The end is never
    /// earlier than the true one.
    until: BTreeMap<Scope, (Epoch, Duration)>,
    /// `Some` while this node leads.
    led: Option<Deadlines<Scope>>,
}

impl LockDelays {
    /// Starts a leadership at `now` with the current delays. A delay with an unknown start begins
    /// again.
    pub(crate) fn begin(
        &mut self,
        now: Duration,
        delays: impl Iterator<Item = (Scope, Epoch, LockDelay)>,
    ) {
        let known = std::mem::take(&mut self.until);
        let mut deadlines = Deadlines::default();
        deadlines.begin(now);
        for (scope, epoch, delay) in delays {
            let known = known.get(&scope).filter(|(lost, _)| *lost == epoch);
            let until = known.map_or(now + time_of(delay), |(_, until)| *until);
            self.until.insert(scope.clone(), (epoch, until));
            deadlines.set(scope, until);
        }
        self.led = Some(deadlines);
    }

    pub(crate) fn end(&mut self) {
        self.led = None;
    }

    pub(crate) fn on_event(&mut self, event: &StateEvent, now: Duration) {
        match event {
            StateEvent::DelayBegun {
                scope,
                epoch,
                delay,
            } => {
                let until = now + time_of(*delay);
                self.until.insert(scope.clone(), (*epoch, until));
                if let Some(led) = &mut self.led {
                    led.set(scope.clone(), until);
                }
            }
            StateEvent::DelayEnded { scope } => {
                self.until.remove(scope);
                if let Some(led) = &mut self.led {
                    led.remove(scope);
                }
            }
            _ => {}
        }
    }

    /// Each delay's scope, lost epoch and end.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&Scope, Epoch, Duration)> {
        let until = self.until.iter();
        until.map(|(scope, (epoch, until))| (scope, *epoch, *until))
    }

    /// Records the end of a delay as the leader reports it. The delay may predate this process.
    pub(crate) fn record_end(&mut self, scope: Scope, epoch: Epoch, until: Duration) {
        let known = self.until.entry(scope).or_insert((epoch, until));
        // If the epochs differ, it is another delay, which the log will bring.
        if known.0 == epoch {
            known.1 = until.min(known.1);
        }
    }

    /// The scopes whose delay is over.
    pub(crate) fn tick(&mut self, now: Duration, gap_max: Duration) -> Vec<Scope> {
        let led = self.led.as_mut();
        led.map_or_else(Vec::new, |led| led.tick(now, gap_max).0)
    }

    /// See [`Deadlines::settle`].
    pub(crate) fn settle(&mut self, scopes: &[Scope], took_effect: bool) {
        if let Some(led) = &mut self.led {
            led.settle(scopes, took_effect);
        }
    }
}

fn time_of(delay: LockDelay) -> Duration {
    Duration::from_millis(delay.ms())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::test_values::s;

    const GAP_MAX: Duration = Duration::from_secs(3_600);

    fn name() -> Scope {
        Scope::parse("a").unwrap()
    }

    fn state() -> impl Iterator<Item = (Scope, Epoch, LockDelay)> {
        [(name(), Epoch::FIRST, LockDelay::from_ms(10_000).unwrap())].into_iter()
    }

    #[test]
    fn a_new_leader_continues_an_earlier_delay() {
        let mut delays = LockDelays::default();
        let (scope, epoch, delay) = state().next().unwrap();
        let begun = StateEvent::DelayBegun {
            scope,
            epoch,
            delay,
        };
        delays.on_event(&begun, s(100));
        delays.begin(s(106), state());
        delays.end();
        delays.begin(s(109), state());
        assert_eq!(delays.tick(s(109), GAP_MAX), []);
        assert_eq!(delays.tick(s(110), GAP_MAX), [name()]);
    }

    #[test]
    fn a_restarted_node_begins_a_delay_again_unless_a_leader_reported_its_end() {
        for reported in [false, true] {
            let mut delays = LockDelays::default();
            if reported {
                delays.record_end(name(), Epoch::FIRST, s(110));
            }
            delays.begin(s(107), state());
            let until = if reported { 110 } else { 117 };
            assert_eq!(delays.tick(s(until - 1), GAP_MAX), []);
            assert_eq!(delays.tick(s(until), GAP_MAX), [name()]);
        }
    }
}
