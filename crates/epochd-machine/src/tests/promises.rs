//! This test drives the real state machine with random commands. `scripts/test long` runs it for
//! longer.

use super::random::Workload;
use super::run::{RandomRun, RareEvents};
use crate::apply;

/// The default length is six runs, because six consecutive seeds cover every workload.
const STEPS_DEFAULT: u64 = 6 * STEPS_PER_RUN;
const STEPS_PER_RUN: u64 = 2_000;

/// Each rare event must happen at least this often in a million steps. A run without these events
/// proves little.
const RARE_EVENTS_MIN: [(&str, u64); 6] = [
    ("entries that leave a session half ended", 10_000),
    ("foreign batches", 10_000),
    ("rollbacks", 500),
    ("changes of clock trust", 1_000),
    ("bundles signed by nodes", 500),
    ("keys added by nodes", 100),
];

#[test]
#[expect(clippy::disallowed_methods, reason = "the caller sets seed and length")]
fn every_promise_holds_over_random_commands_rollbacks_and_leadership_changes() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let steps: u64 = setting("EPOCH_STEPS", STEPS_DEFAULT);
    let first_seed = setting("EPOCH_SEED", 1);
    let mut total = RareEvents::new();
    for run in 0..steps.div_ceil(STEPS_PER_RUN) {
        let seed = first_seed.wrapping_add(run);
        let result = RandomRun::new(seed, Workload::of_seed(seed), &apply).run(STEPS_PER_RUN);
        let rare_events = result.unwrap_or_else(|why| {
            panic!("{why}; to repeat it, set EPOCH_SEED={seed} EPOCH_STEPS={STEPS_PER_RUN}")
        });
        for (what, times) in rare_events {
            *total.entry(what).or_default() += times;
        }
    }
    println!("{total:#?}");
    if steps >= STEPS_DEFAULT {
        for (what, per_million) in RARE_EVENTS_MIN {
            let times = total.get(what).copied().unwrap_or(0);
            assert!(times >= steps * per_million / 1_000_000, "{what}: {times}");
        }
    }
}
