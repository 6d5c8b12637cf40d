//! Compares what the callers were told with what the APIs did. It never reads the ledger.

use std::collections::BTreeMap;

use super::job::{AppliedWrite, Told};
use super::world::State;

/// What the runs have covered.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) calls: usize,
    pub(super) events: BTreeMap<String, usize>,
}

impl Tally {
    pub(super) fn count(&mut self, event: &str) {
        *self.events.entry(event.to_owned()).or_default() += 1;
    }
}

pub(super) fn judge(state: &State, tally: &mut Tally) -> Result<(), String> {
    tally.calls += state.calls;
    for event in &state.events {
        tally.count(event);
    }
    for told in &state.told {
        let replayed = told.header("idempotent-replayed").map(|_| "replayed");
        tally.count(
            replayed
                .or(told.header("epoch-reason"))
                .unwrap_or(told.answer.status().as_str()),
        );
        if let Some(fault) = fault_in(told, &state.effects) {
            return Err(format!("{fault}: {told:?}"));
        }
    }
    for (number, job) in state.jobs.iter().enumerate() {
        let writes = state.effects.iter().map(|effect| effect.attempt);
        let writes: Vec<_> = writes.filter(|attempt| attempt.job == number).collect();
        if !writes.is_sorted_by(|one, next| one.worker <= next.worker && one.place < next.place) {
            return Err(format!("a write is late or repeated: {writes:?}"));
        }
        if !job.is_finished() {
            return Err(format!("job {number} is stopped for good"));
        }
    }
    Ok(())
}

fn fault_in(told: &Told, effects: &[AppliedWrite]) -> Option<String> {
    let step = (told.attempt.job, told.attempt.place);
    let is_of_step =
        |number: &usize| (effects[*number].attempt.job, effects[*number].attempt.place) == step;
    let reason = told.header("epoch-reason");
    if told.answer.status() == 200 {
        let numbers: Vec<_> = (0..effects.len()).filter(is_of_step).collect();
        let [number] = numbers[..] else {
            return Some(format!("a success with {} effects", numbers.len()));
        };
        let is_own =
            told.header("epoch-outcome").is_some() || *told.answer.body() == number.to_string();
        return (!is_own).then(|| "a success with another call's answer".to_owned());
    }
    let is_doubt = match reason {
        // This call is in doubt only if the `epoch-call` header names it. Otherwise an earlier call
        // is in doubt, and this call was refused.
        Some("CALL_IN_DOUBT") => told.header("epoch-call") == Some(&told.call.to_string()),
        Some(_) => false,
        None => told.answer.status().is_server_error(),
    };
    let fault = if told.header("idempotent-replayed").is_some() {
        "a passing error is replayed"
    } else if !is_doubt && effects.iter().any(|effect| effect.call == told.call) {
        "a refusal with an effect"
    } else if reason == Some("INTENT_REUSED") && !told.attempt.step.is_twin {
        "a retry is refused"
    } else {
        return None;
    };
    Some(fault.to_owned())
}
