//! Judges a job by what its upstreams did. It reads neither the ledger nor the gateway's tables.

use super::gateway::Told;
use super::job::{Action, BEFORE_ACTING, Behaviour};
use super::upstream::Served;
use super::worker::{Event, Made};
use crate::simulation::judge::Tally;

pub(super) fn count(history: &[Event], tally: &mut Tally) {
    for event in history {
        match event {
            Event::Call(made) => {
                tally.calls += 1;
                tally.count(&format!("{:?}", made.told));
            }
            Event::Resolved(_) => tally.count("resolved"),
            Event::Reopened(_) => tally.count("reopened"),
            Event::Handover => tally.count("handover"),
        }
    }
}

fn is_success(served: &Served) -> bool {
    matches!(
        served.behaviour,
        Behaviour::Succeeds | Behaviour::IsLost { has_acted: true }
    )
}

/// What is known of one action, from the calls that have reached its upstream.
#[derive(Clone, Default)]
struct Known {
    is_done: bool,
    is_in_doubt: bool,
    /// Whether the request may have had an effect despite its last error. Index 0 is for the
    /// correct request, and index 1 for the request with the mistake.
    may_have_acted: [bool; 2],
}

impl Known {
    /// Returns the answer that the caller must get if the gateway must not repeat the action, and
    /// `None` otherwise.
    fn withheld(&self, made: &Made) -> Option<Told> {
        let has_failed = self.may_have_acted[usize::from(made.has_mistake)];
        if self.is_in_doubt {
            Some(Told::InDoubt)
        } else if self.is_done {
            Some(Told::Replay)
        } else {
            has_failed.then_some(Told::FailedBefore)
        }
    }

    fn learn(&mut self, made: &Made) {
        self.is_done |= made.served.iter().any(is_success);
        let Some(last) = made.served.last() else {
            return;
        };
        self.is_in_doubt = matches!(last.behaviour, Behaviour::IsLost { .. });
        self.may_have_acted[usize::from(made.has_mistake)] = matches!(last.behaviour, Behaviour::Fails { code, .. } if !BEFORE_ACTING.contains(&code));
    }
}

/// Checks a job without a handover: each call must do the same through the gateway as directly,
/// unless it would repeat an action.
pub(super) fn compare(job: &[Action], history: &[Event]) -> Result<(), String> {
    let mut known = vec![Known::default(); job.len()];
    for event in history {
        match event {
            Event::Call(made) => {
                let action = &job[made.place];
                let known = &mut known[made.place];
                if let Some(fault) = fault_in(made, known.withheld(made)) {
                    return Err(format!("{fault}: {made:?} of {action:?}"));
                }
                known.learn(made);
            }
            Event::Resolved(place) => known[*place].is_in_doubt = false,
            Event::Reopened(place) => known[*place].may_have_acted = [false; 2],
            Event::Handover => unreachable!("this job has one worker"),
        }
    }
    Ok(())
}

fn fault_in(made: &Made, withheld: Option<Told>) -> Option<&'static str> {
    if let Some(expected) = withheld {
        if !made.served.is_empty() {
            return Some("an action is repeated");
        }
        return (made.told != expected).then_some("a withheld call has the wrong answer");
    }
    if made.served.first() != Some(&made.served_directly) {
        return Some("an action is lost");
    }
    // The gateway may have settled a doubt by sending the call again.
    let expected = match made.served.last()?.behaviour {
        Behaviour::Succeeds => Told::Success,
        Behaviour::Fails { .. } => Told::Error,
        Behaviour::IsLost { .. } => Told::InDoubt,
    };
    if made.served.iter().filter(|served| served.has_acted).count() > 1 {
        return Some("an action is repeated");
    }
    (made.told != expected).then_some("a forwarded call has the wrong answer")
}

/// Checks a job with handovers: an action that any worker considers done must have exactly one
/// successful effect.
pub(super) fn one_effect_each(job: &[Action], history: &[Event]) -> Result<(), String> {
    for (place, action) in job.iter().enumerate() {
        let calls = history.iter().filter_map(|event| match event {
            Event::Call(made) if made.place == place => Some(made),
            _ => None,
        });
        let calls: Vec<_> = calls.collect();
        let served = calls.iter().flat_map(|made| &made.served);
        let effects = served.filter(|served| served.has_acted && is_success(served));
        let is_told_done = calls
            .iter()
            .any(|made| matches!(made.told, Told::Success | Told::Replay | Told::Reused));
        let fault = match effects.count() {
            0 if is_told_done => "an action is lost",
            0 | 1 => continue,
            _ => "an action is repeated",
        };
        return Err(format!("{fault}: {calls:?} of {action:?}"));
    }
    Ok(())
}
